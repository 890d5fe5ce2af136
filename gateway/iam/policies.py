"""IAM policies: managed ones, inline ones, and attachments to users, groups and roles."""

from gateway.domain.identity import iam
from gateway.domain.identity.iam import (
    GROUP,
    POLICY,
    ROLE,
    USER,
    EntityKind,
    IamError,
    IamErrorCode,
)
from gateway.domain.identity.managed_policies import ALL, managed_policy
from gateway.iam.action import Action, Call, Handle
from gateway.iam.response_elements import (
    Element,
    cut,
    encoded,
    known_policy_element,
    policy_element,
)
from gateway.iam.responses import Answer
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.identities.policy_attachments import count_built_in_attachments
from gateway.metadata.identities.records import IamRecord

_ARN_LENGTH_MIN, _ARN_LENGTH_MAX = 20, 2048
_DESCRIPTION_LENGTH_MAX = 1000
_SCOPES = ("All", "AWS", "Local")
_USAGES = ("PermissionsPolicy", "PermissionsBoundary")


def policy_arn(call: Call) -> str:
    """Return the request's required PolicyArn parameter."""
    return call.form.required("PolicyArn", length_max=_ARN_LENGTH_MAX, length_min=_ARN_LENGTH_MIN)


def demand_own(arn: str) -> str:
    """Return the ARN if it is not that of a built-in policy. Raises UnmodifiableEntity
    otherwise.
    """
    if managed_policy(arn) is not None:
        raise IamError(IamErrorCode.UNMODIFIABLE_ENTITY, f"Policy {arn} is built in and cannot be modified.")
    return arn


async def own_policy(call: Call) -> IamEntity:
    """Look up the customer managed policy in the request's PolicyArn parameter."""
    return await grants.find_policy(call.identities, call.account_id, demand_own(policy_arn(call)))


def managed_document(call: Call) -> str:
    """Return the request's PolicyDocument, validated as a managed policy."""
    document = call.form.document("PolicyDocument")
    iam.read_identity_policy(document)
    if iam.policy_size(document) > iam.MANAGED_POLICY_SIZE_MAX:
        raise iam.limit_exceeded_error("PolicySize", iam.MANAGED_POLICY_SIZE_MAX)
    return document


def of_boundaries(call: Call) -> bool:
    """Return whether the request lists only permissions boundaries, which are not supported."""
    return call.form.choice("PolicyUsageFilter", _USAGES) == "PermissionsBoundary"


async def _create(call: Call) -> Answer:
    form = call.form
    name, document = form.new_name(POLICY), managed_document(call)
    description = form.text("Description", length_max=_DESCRIPTION_LENGTH_MAX, length_min=0)
    record = IamRecord(
        kind="",
        unique_id="",
        name="",
        path=form.path() or "/",
        created_ms=0,
        document=pack_policy(document.encode()),
        description=description or "",
        tags=form.tags(POLICY),
    )
    made = await call.identities.create(call.account_id, POLICY, name, record)
    return {"Policy": policy_element(made, 0, whole=True)}


async def _get(call: Call) -> Answer:
    arn = policy_arn(call)
    known = managed_policy(arn)
    if known is not None:
        attached = await count_built_in_attachments(call.identities, call.account_id)
        return {"Policy": known_policy_element(known, attached[arn])}
    found = await own_policy(call)
    count = await call.identities.count_attachments(found)
    return {"Policy": policy_element(found, count, whole=True)}


async def _list(call: Call) -> Answer:
    """List customer managed policies, then built-in ones. There are few enough to read them all."""
    form = call.form
    scope, nothing = form.choice("Scope", _SCOPES) or "All", of_boundaries(call)
    marker, limit, prefix = form.marker(), form.limit(), form.path_prefix()
    attached_only = form.flag("OnlyAttached")
    items: list[tuple[str, Element]] = []
    if scope != "AWS":
        page = await call.identities.page(
            call.account_id, POLICY, limit=POLICY.quota, path_prefix=prefix
        )
        for each in page.entities:
            count = await call.identities.count_attachments(each)
            if count or not attached_only:
                items.append(("1/" + each.record.name.lower(), policy_element(each, count)))
    if scope != "Local" and prefix == "/":
        attached = await count_built_in_attachments(call.identities, call.account_id)
        items += [
            ("2/" + each.name, known_policy_element(each, attached[each.arn]))
            for each in ALL
            if attached[each.arn] or not attached_only
        ]
    return cut("Policies", [] if nothing else items, marker, limit)


async def _delete(call: Call) -> None:
    found = await own_policy(call)
    await call.identities.delete(call.account_id, POLICY, found.record.name)


# Inline policies


def _put_inline(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        form = call.form
        name, policy = form.name(kind), form.policy_name()
        document = form.document("PolicyDocument")
        iam.read_identity_policy(document)
        await grants.put_inline(call.identities, call.account_id, kind, name, policy, document)

    return handle


def _get_inline(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> Answer:
        policy = call.form.policy_name()
        entity = await call.find(kind)
        return {
            f"{kind.title}Name": entity.record.name,
            "PolicyName": policy,
            "PolicyDocument": encoded(grants.inline_document(entity, policy)),
        }

    return handle


def _list_inline(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> Answer:
        entity = await call.find(kind)
        names = [(name, name) for name, _ in entity.record.inline]
        return cut("PolicyNames", names, call.form.marker(), call.form.limit())

    return handle


def _delete_inline(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        await grants.delete_inline(
            call.identities,
            call.account_id,
            kind,
            call.form.name(kind),
            call.form.policy_name(),
        )

    return handle


# Attached managed policies


def _attach(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        name = call.form.name(kind)
        await grants.attach(call.identities, call.account_id, kind, name, policy_arn(call))

    return handle


def _detach(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        name = call.form.name(kind)
        await grants.detach(call.identities, call.account_id, kind, name, policy_arn(call))

    return handle


def _list_attached(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> Answer:
        found = await grants.attached_policies(call.identities, await call.find(kind))
        shown = [(name, {"PolicyName": name, "PolicyArn": arn}) for name, arn in found]
        return cut("AttachedPolicies", shown, call.form.marker(), call.form.limit())

    return handle


def _actions_of(kind: EntityKind) -> tuple[Action, ...]:
    title = kind.title
    return (
        Action(f"Put{title}Policy", _put_inline(kind), kind),
        Action(f"Get{title}Policy", _get_inline(kind), kind),
        Action(f"List{title}Policies", _list_inline(kind), kind),
        Action(f"Delete{title}Policy", _delete_inline(kind), kind),
        Action(f"Attach{title}Policy", _attach(kind), kind),
        Action(f"Detach{title}Policy", _detach(kind), kind),
        Action(f"ListAttached{title}Policies", _list_attached(kind), kind),
    )


ACTIONS = (
    Action("CreatePolicy", _create, POLICY, tagging=True),
    Action("GetPolicy", _get, POLICY),
    Action("ListPolicies", _list, POLICY, listing=True),
    Action("DeletePolicy", _delete, POLICY),
    *_actions_of(USER),
    *_actions_of(GROUP),
    *_actions_of(ROLE),
)
