"""Runs IAM actions for operators, as the root of any account."""

from collections.abc import Mapping

from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.iam.action import ActionCall
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm
from gateway.iam.responses import ActionResult
from gateway.iam.users import OPERATOR_ACTIONS
from gateway.metadata.identities.callers import root_principal
from gateway.metadata.store import Metadata
from gateway.s3.message import Principal


async def run_operator_action(
    metadata: Metadata,
    account: str,
    name: str,
    parameters: Mapping[str, str],
    operator: Principal | None = None,
) -> ActionResult | None:
    """Run an IAM action as the root of the account with this name or ID.

    Raises the action's IAM error, TooMuchContention or NoSuchAccount.
    """
    action = ACTIONS.get(name) or OPERATOR_ACTIONS.get(name)
    if action is None or action.service != "iam":
        raise IamError(IamErrorCode.INVALID_ACTION, f"{name[:128]} is not a supported IAM action.")
    record = await metadata.accounts.get_by_name_or_id(account)
    principal = root_principal(record, "")
    return await action.handle(
        ActionCall(metadata, principal, IamForm(dict(parameters)), operator=operator)
    )
