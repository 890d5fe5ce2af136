"""GetAccessKeyLastUsed, whose resource is the owner of the key that the request names."""

from gateway.domain.identity import iam
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.permissions import has_permission
from gateway.iam.responses import ActionResult
from gateway.iam.users import parse_access_key_id
from gateway.metadata.identities.key_revocation import read_keys, read_owner_arns
from gateway.metadata.identities.key_uses import read_key_uses
from gateway.s3.headers import format_iso8601

_PERMISSION = "iam:GetAccessKeyLastUsed"


async def _get_last_use(call: ActionCall) -> ActionResult:
    access_key, metastore = parse_access_key_id(call), call.metadata.metastore
    (key,) = await read_keys(metastore, [access_key])
    arn, user = None, None
    if key is not None and key.account_id == call.account_id:
        owner = (key.account_id, key.user_id)
        arn = (await read_owner_arns(metastore, [owner])).get(owner)
        (user,) = await call.identities.get_entities_by_ids(key.account_id, [key.user_id])
    if not has_permission(call, _PERMISSION, arn or "*", () if user is None else user.record.tags):
        raise iam.access_denied_error(call.principal.arn, _PERMISSION, access_key)
    if key is None or arn is None:
        raise iam.no_such_access_key_error(access_key)
    (use,) = await read_key_uses(metastore, [access_key])
    last_use = {"ServiceName": "N/A", "Region": "N/A"}
    if use is not None and use.may_be_of(key):
        last_use |= {"LastUsedDate": format_iso8601(use.used_ms), "ServiceName": use.service}
        if call.http_context is not None:
            last_use["Region"] = call.http_context.context.region
    name = arn.rpartition("/")[2] if key.user_id else call.principal.name
    return {"UserName": name, "AccessKeyLastUsed": last_use}


ACTIONS = (IamAction("GetAccessKeyLastUsed", _get_last_use, skips_authorization=True),)
