"""A TCP relay that stands for the network between two sites: it has a delay, and can be cut."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit


class DistantLink:
    """Forwards the connections that arrive at `url` to `target_url`."""

    def __init__(self, target_url: str, round_trip_seconds: float = 0.0) -> None:
        self._target, self._delay = urlsplit(target_url), round_trip_seconds / 2
        self.is_cut = False
        self.times_out_once = b""
        """The next request that starts with these bytes gets a 504, and is not forwarded."""
        self.forwarded_bytes = 0
        self.recorded: bytearray | None = None
        self._loop = asyncio.new_event_loop()
        listening = asyncio.start_server(self._relay, "127.0.0.1", 0, backlog=1024)
        self._server = self._loop.run_until_complete(listening)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def close(self) -> None:
        async def stop() -> None:
            # An accepted socket takes a few iterations of the loop to reach `_relay`. Closing the
            # server or canceling the socket's task before then would leave it open.
            self._loop.remove_reader(self._server.sockets[0])
            for _ in range(5):
                await asyncio.sleep(0)
            self._server.close()
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)

        asyncio.run_coroutine_threadsafe(stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @contextlib.contextmanager
    def recording(self) -> Iterator[bytearray]:
        self.recorded = recorded = bytearray()
        yield recorded
        self.recorded = None

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            back, onward = await asyncio.open_connection(self._target.hostname, self._target.port)
            with contextlib.closing(onward):
                await asyncio.gather(
                    self._copy(reader, onward, writer), self._copy(back, writer, onward)
                )

    async def _copy(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        sender: asyncio.StreamWriter,
    ) -> None:
        def deliver(chunk: bytes) -> None:
            if not writer.is_closing():
                writer.write(chunk)

        with contextlib.suppress(OSError), contextlib.closing(writer):
            while (chunk := await reader.read(1 << 20)) and not self.is_cut:
                if self.times_out_once and chunk.startswith(self.times_out_once):
                    self.times_out_once = b""
                    sender.write(
                        b"HTTP/1.1 504 Timeout\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                    )
                    break
                self.forwarded_bytes += len(chunk)
                if self.recorded is not None:
                    self.recorded += chunk
                self._loop.call_later(self._delay, deliver, chunk)
            await asyncio.sleep(self._delay + 0.001)
