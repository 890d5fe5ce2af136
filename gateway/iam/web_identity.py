"""AssumeRoleWithWebIdentity: exchanges a provider's token for a role's credentials.

Source: STS API Reference, "AssumeRoleWithWebIdentity"; IAM User Guide, "AWS OIDC federation
condition keys".
"""

from gateway.domain.access import is_caller_trusted_directly
from gateway.domain.identity import iam
from gateway.domain.identity.iam import PROVIDER, IamError, IamErrorCode
from gateway.domain.identity.web_tokens import (
    TOKEN_LENGTH_MAX,
    TokenExpired,
    TokenInvalid,
    WebToken,
    check_claims,
    claims_as_condition_values,
    find_aws_session_claim,
    parse_unverified_token,
    verify,
)
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.conditions import parse_condition_key
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.condition_keys import call_condition_keys
from gateway.iam.provider_keys import ProviderUnreachable
from gateway.iam.responses import ActionResult
from gateway.iam.sts import (
    find_role,
    issue_role_session,
    pack_session_policy,
    reject_unsupported_parameters,
    session_name,
)
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_trust_policy
from gateway.s3.message import NO_PROVENANCE, Provenance

_PERMISSION = "sts:AssumeRoleWithWebIdentity"
_NANOSECONDS_PER_SECOND = 1_000_000_000


async def _assume_role_with_web_identity(call: ActionCall) -> ActionResult:
    form = call.form
    reject_unsupported_parameters(call, "PolicyArns.member.1.arn", "ProviderId")
    arn = form.required("RoleArn", length_max=2048, length_min=20)
    name, policy = session_name(call), pack_session_policy(call)
    text = form.required("WebIdentityToken", length_max=TOKEN_LENGTH_MAX, length_min=4)
    role = await find_role(call, arn)
    try:
        token = parse_unverified_token(text)
        provider = await _find_issuer(call, role, token)
        url = provider.record.description
        verify(token, await call.required_http_context.provider_keys.get(url, token))
        now_seconds = (
            call.required_http_context.context.clock.machine_ns() / _NANOSECONDS_PER_SECOND
        )
        client = check_claims(token, provider.record.clients, now_seconds)
        if token.claims_role(arn) is False:
            raise TokenInvalid(
                "The target role ARN is not present in the roles claim of the identity token"
            )
        subject, unsupported_claim = token.subject, find_aws_session_claim(token)
    except TokenExpired as error:
        raise IamError(IamErrorCode.EXPIRED_TOKEN, str(error)) from error
    except TokenInvalid as error:
        raise IamError(IamErrorCode.INVALID_IDENTITY_TOKEN, str(error)) from error
    except ProviderUnreachable as error:
        raise IamError(
            IamErrorCode.PROVIDER_UNREACHABLE, "Cannot fetch the identity provider's signing keys."
        ) from error
    if unsupported_claim is not None:
        # Policies may depend on this claim, so it must not be silently dropped from the session.
        raise IamError(
            IamErrorCode.INVALID_INPUT,
            f"The claim {unsupported_claim} is not implemented by this server.",
        )
    if role is None or not _role_trusts_token(call, role, provider, token):
        raise IamError(IamErrorCode.ACCESS_DENIED, f"Not authorized to perform {_PERMISSION}")
    grant_ids = (await read_admin_grants(call.metadata.metastore)).ids_for_token(token)
    provenance = Provenance(
        grant_ids=grant_ids,
        # The caller chooses the session's name, so the audit log needs the token's subject.
        person=f"{token.issuer}#{subject}",
        provider_id=provider.record.unique_id,
        client_id=client,
    )
    session = issue_role_session(
        call,
        role,
        seconds_max=iam.ROLE_SESSION_SECONDS_MAX,
        name=name,
        policy=policy,
        provenance=provenance if grant_ids else NO_PROVENANCE,
    )
    return {
        **session,
        "SubjectFromWebIdentityToken": subject,
        "Audience": client,
        "Provider": provider.arn,
    }


async def _find_issuer(call: ActionCall, role: IamEntity | None, token: WebToken) -> IamEntity:
    """Find the token's issuer among the role account's providers, ignoring a trailing slash."""
    issuer_name = iam.provider_name(token.issuer)
    other = issuer_name.removesuffix("/") if issuer_name.endswith("/") else f"{issuer_name}/"
    if role is not None:
        for name in (issuer_name, other):
            try:
                provider = await call.identities.find(role.account_id, PROVIDER, name)
            except IamError:
                continue
            if provider.record.description.rstrip("/") == token.issuer.rstrip("/"):
                return provider
    raise TokenInvalid("No OpenIDConnect provider found in your account for the token's issuer.")


def _role_trusts_token(
    call: ActionCall, role: IamEntity, provider: IamEntity, token: WebToken
) -> bool:
    name, claims = provider.record.name.rstrip("/"), claims_as_condition_values(token)
    extra_keys = {
        parse_condition_key(f"{prefix}:{each}"): claims[each]
        for each in claims
        for prefix in (name, f"{name}/")
        if each
    }
    extra_keys["sts:roleauthorizedbyidp"] = ("true" if token.claims_role(role.arn) else "false",)
    caller = PolicyCaller(role.account_id, provider.arn, federated=provider.arn)
    condition_keys = call_condition_keys(
        call, role.account_id, extra_keys, resource_tags=role.record.tags
    )
    access_request = AccessRequest(caller, _PERMISSION, role.arn, condition_keys)
    trust = load_trust_policy(role.record.document, role.record.principals)
    return is_caller_trusted_directly(trust, access_request)


ACTIONS = (
    IamAction(
        "AssumeRoleWithWebIdentity",
        _assume_role_with_web_identity,
        service="sts",
        skips_authorization=True,
        allows_unsigned=True,
    ),
)
