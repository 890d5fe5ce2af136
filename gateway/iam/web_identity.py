"""AssumeRoleWithWebIdentity: exchanges a provider's token for a role's credentials.

Source: STS API Reference, "AssumeRoleWithWebIdentity"; IAM User Guide, "AWS OIDC federation
condition keys".
"""

from gateway.domain.access import trusts_directly
from gateway.domain.identity import iam
from gateway.domain.identity.iam import PROVIDER, IamError, IamErrorCode
from gateway.domain.identity.web_tokens import (
    TOKEN_LENGTH_MAX,
    TokenExpired,
    TokenInvalid,
    WebToken,
    check_claims,
    claim_values,
    read_token,
    session_claim,
    verify,
)
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.conditions import condition_key
from gateway.iam.action import Action, Call
from gateway.iam.condition_keys import facts_of
from gateway.iam.provider_keys import ProviderUnreachable
from gateway.iam.responses import Answer
from gateway.iam.sts import find_role, refuse_unoffered, role_session, session_name, session_policy
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_trust_policy

_PERMISSION = "sts:AssumeRoleWithWebIdentity"
_NANOSECONDS = 1_000_000_000


async def _assume(call: Call) -> Answer:
    form = call.form
    refuse_unoffered(call, "PolicyArns.member.1.arn", "ProviderId")
    arn = form.required("RoleArn", length_max=2048, length_min=20)
    name, policy = session_name(call), session_policy(call)
    text = form.required("WebIdentityToken", length_max=TOKEN_LENGTH_MAX, length_min=4)
    role = await find_role(call, arn)
    try:
        token = read_token(text)
        provider = await _provider(call, role, token)
        url = provider.record.description
        verify(token, await call.received.provider_keys.get(url, token))
        now_seconds = call.received.context.clock.now_ns() / _NANOSECONDS
        client = check_claims(token, provider.record.clients, now_seconds)
        if token.authorizes(arn) is False:
            raise TokenInvalid(
                "The target role ARN is not present in the roles claim of the identity token"
            )
        subject, further = token.subject, session_claim(token)
    except TokenExpired as error:
        raise IamError(IamErrorCode.EXPIRED_TOKEN, str(error)) from error
    except TokenInvalid as error:
        raise IamError(IamErrorCode.INVALID_IDENTITY_TOKEN, str(error)) from error
    except ProviderUnreachable as error:
        raise IamError(
            IamErrorCode.PROVIDER_UNREACHABLE, "Cannot fetch the identity provider's signing keys."
        ) from error
    if further is not None:
        # Policies may depend on this claim, so it must not be silently dropped from the session.
        raise IamError(
            IamErrorCode.INVALID_INPUT, f"The claim {further} is not implemented by this server."
        )
    if role is None or not _is_trusted(call, role, provider, token):
        raise IamError(IamErrorCode.ACCESS_DENIED, f"Not authorized to perform {_PERMISSION}")
    session = role_session(
        call, role, seconds_max=iam.ROLE_SESSION_SECONDS_MAX, name=name, policy=policy
    )
    return {
        **session,
        "SubjectFromWebIdentityToken": subject,
        "Audience": client,
        "Provider": provider.arn,
    }


async def _provider(call: Call, role: IamEntity | None, token: WebToken) -> IamEntity:
    """Find the token's issuer among the role account's providers, ignoring a trailing slash."""
    named = iam.provider_name(token.issuer)
    other = named.removesuffix("/") if named.endswith("/") else f"{named}/"
    if role is not None:
        for name in (named, other):
            try:
                found = await call.identities.find(role.account_id, PROVIDER, name)
            except IamError:
                continue
            if found.record.description.rstrip("/") == token.issuer.rstrip("/"):
                return found
    raise TokenInvalid("No OpenIDConnect provider found in your account for the token's issuer.")


def _is_trusted(call: Call, role: IamEntity, provider: IamEntity, token: WebToken) -> bool:
    name, claims = provider.record.name.rstrip("/"), claim_values(token)
    further = {
        condition_key(f"{prefix}:{each}"): claims[each]
        for each in claims
        for prefix in (name, f"{name}/")
        if each
    }
    further["sts:roleauthorizedbyidp"] = ("true" if token.authorizes(role.arn) else "false",)
    caller = PolicyCaller(role.account_id, provider.arn, federated=provider.arn)
    facts = facts_of(call, role.account_id, further, resource_tags=role.record.tags)
    question = AccessRequest(caller, _PERMISSION, role.arn, facts)
    trust = load_trust_policy(role.record.document, role.record.principals)
    return trusts_directly(trust, question)


ACTIONS = (Action("AssumeRoleWithWebIdentity", _assume, service="sts", free=True, unsigned=True),)
