"""Error responses that the HTTP layer sends without involving the application."""

import msgspec


class ErrorResponse(msgspec.Struct, frozen=True):
    """A fixed S3 error response. It contains nothing from the request, so it needs no escaping."""

    status: int
    code: str
    message: str

    def document(self, request_id: str, host_id: str) -> bytes:
        return (
            '<?xml version="1.0" encoding="UTF-8"?>\n'
            f"<Error><Code>{self.code}</Code><Message>{self.message}</Message>"
            f"<RequestId>{request_id}</RequestId><HostId>{host_id}</HostId></Error>"
        ).encode()


class InvalidHttpError(Exception):
    """A connection received invalid HTTP. The server sends the attached error and closes it."""

    def __init__(self, response: ErrorResponse) -> None:
        super().__init__(response.code)
        self.response = response


# Codes and messages follow the Amazon S3 API Reference, "Error responses", where it defines them.
BAD_REQUEST = ErrorResponse(400, "BadRequest", "An error occurred when parsing the HTTP request.")
BAD_CONTENT_LENGTH = ErrorResponse(400, "BadRequest", "The Content-Length header is not valid.")
CONFLICTING_BODY_FRAMING = ErrorResponse(
    400, "BadRequest", "A request must not have both Content-Length and Transfer-Encoding."
)
BAD_HOST = ErrorResponse(400, "BadRequest", "The Host header is missing, repeated or not valid.")
BAD_FORWARDING = ErrorResponse(
    400, "BadRequest", "The Forwarded or X-Forwarded headers are invalid or contradict each other."
)
BAD_TARGET = ErrorResponse(400, "InvalidURI", "Couldn't parse the specified URI.")
BAD_CHUNK = ErrorResponse(
    400, "BadRequest", "The chunked transfer coding of the body is not valid."
)
HEAD_TOO_LARGE = ErrorResponse(
    400,
    "RequestHeaderSectionTooLarge",
    "Your request header section exceeds the maximum allowed size.",
)
INCOMPLETE_BODY = ErrorResponse(
    400,
    "IncompleteBody",
    "You did not provide the number of bytes specified by the Content-Length HTTP header.",
)
REQUEST_TIMEOUT = ErrorResponse(
    400,
    "RequestTimeout",
    "Your socket connection to the server was not read from or written to within the timeout"
    " period. Idle connections will be closed.",
)
UNSUPPORTED_TRANSFER_ENCODING = ErrorResponse(
    501,
    "NotImplemented",
    "A header you provided implies functionality that is not implemented: Transfer-Encoding.",
)
UNSUPPORTED_HTTP_VERSION = ErrorResponse(
    505, "HttpVersionNotSupported", "The HTTP version is not supported; use HTTP/1.1."
)
SLOW_DOWN = ErrorResponse(503, "SlowDown", "Please reduce your request rate.")
INTERNAL_ERROR = ErrorResponse(
    500, "InternalError", "We encountered an internal error. Please try again."
)
