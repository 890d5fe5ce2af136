"""`ostraka admin user`, `access-key`, `group`, `role` and `policy`: IAM in any account.

These commands need an administrator's key. With an account's own key, use `aws iam` instead.
"""

import difflib
import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import unquote

import typer

from gateway.domain.policy.principals import INVALID_PRINCIPAL_MESSAGE
from gateway.domain.policy.validation import validate_identity_policy, validate_trust_policy
from ops.cli.admin.client import AdminRequestError
from ops.cli.admin.options import AdminOptions, command, named_resource_path
from ops.cli.admin.output import (
    escape_unprintable,
    print_fields,
    print_items,
    print_json,
    print_message,
    print_outcome,
)
from ops.config.errors import ConfigError
from ops.config.quantities import parse_deadline
from ops.errors import OperationFailed, convert_errors
from ops.text.policies import (
    PolicyRejected,
    PolicyValidator,
    check_policy,
    describe_missing_principal,
    list_policy_warnings,
)
from placement.runtime.clock import SystemClock
from placement.runtime.user_files import read_secret_file, read_text_file

IamDocument = dict[str, Any]
"""A result of IAM's query API, or an entity in it, with AWS's member names."""
_MINIO_EQUIVALENTS: Final = {
    "readwrite": "AmazonS3FullAccess",
    "readonly": "AmazonS3ReadOnlyAccess",
}
"""The built-in policies that are closest to MinIO's canned policies."""
User = Annotated[str, typer.Option(help="Name of the user.")]
Group = Annotated[str, typer.Option(help="Name of the group.")]
Role = Annotated[str, typer.Option(help="Name of the role.")]
UserName = Annotated[str, typer.Argument(metavar="USER", help="Name of the user.")]
GroupName = Annotated[str, typer.Argument(metavar="GROUP", help="Name of the group.")]
RoleName = Annotated[str, typer.Argument(metavar="ROLE", help="Name of the role.")]
PolicyName = Annotated[str, typer.Argument(metavar="POLICY", help="Name or ARN of the policy.")]
AccessKeyId = Annotated[str, typer.Argument(metavar="ACCESS_KEY", help="ID of the access key.")]
KeyOwner = Annotated[str, typer.Option(help="Name of the user. Default: any, in any account.")]
ACCESS_KEYS_PATH: Final = "/api/v1/access-keys"
_PAGE_ITEMS: Final = "1000"
_USER_COLUMNS: Final = ("UserName", "Path", "UserId", "Arn")
_GROUP_COLUMNS: Final = ("GroupName", "Path", "GroupId", "Arn")
_ROLE_COLUMNS: Final = ("RoleName", "Path", "RoleId", "Arn")
_POLICY_COLUMNS: Final = ("PolicyName", "Arn", "AttachmentCount")
_OPTIONAL_COLUMNS: Final = ("Path", "UserId", "GroupId", "RoleId", "AttachmentCount")
"""The table columns that are omitted in a narrow terminal."""
_KEY_COLUMNS: Final = ("UserName", "AccessKeyId", "Status")
_OPTIONAL_KEY_COLUMNS: Final = ("SecretAccessKey", "ExpirationDate", "ServiceAccount")

user_app = typer.Typer(help="Manage an account's users.", no_args_is_help=True)
access_key_app = typer.Typer(help="Manage users' access keys.", no_args_is_help=True)
group_app = typer.Typer(help="Manage groups of users.", no_args_is_help=True)
role_app = typer.Typer(
    help="Manage roles, which grant temporary credentials.", no_args_is_help=True
)
policy_app = typer.Typer(help="Create, attach and detach managed policies.", no_args_is_help=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class IamOptions(AdminOptions):
    """The options of an IAM command, and the requests and output that depend on them."""

    account: Annotated[str, typer.Option(help="Name or id of the account.")] = "root"

    def call(self, action: str, **parameters: str) -> IamDocument:
        """Run an IAM action, leaving out empty parameters, and return its result."""
        values = {name: value for name, value in parameters.items() if value}
        body = {"account": self.account, "action": action, "parameters": values}
        return self.request(IamDocument, "POST", "/api/v1/iam", body)

    def explain_error(self, error: AdminRequestError, body: Any) -> str:
        trust = body.get("parameters", {}).get("AssumeRolePolicyDocument")
        if trust and INVALID_PRINCIPAL_MESSAGE in str(error):
            return escape_unprintable(describe_missing_principal(trust, is_trust_policy=True))
        return str(error)

    def list_all(self, action: str, member: str, **parameters: str) -> list[IamDocument]:
        """Run a paginated IAM action, and join the lists named `member` from all pages."""
        items: list[IamDocument] = []
        marker = ""
        while True:
            page = self.call(action, MaxItems=_PAGE_ITEMS, Marker=marker, **parameters)
            items += page[member]
            if not page["IsTruncated"]:
                return items
            marker = page["Marker"]

    def find_policy_arn(self, name: str) -> str:
        """Return the ARN of a policy that is given by name or ARN. Raises OperationFailed."""
        if name.startswith("arn:"):
            return name
        policies = self.list_all("ListPolicies", "Policies")
        found: list[str] = [p["Arn"] for p in policies if p["PolicyName"].lower() == name.lower()]
        if len(found) > 1:
            raise OperationFailed(
                f"several policies have this name. Give one of their ARNs: {', '.join(found)}"
            )
        if not found:
            near = difflib.get_close_matches(name, [p["PolicyName"] for p in policies], 1, 0.8)
            remedy = (
                f"Did you mean {near[0]}?" if near else "`ostraka admin policy list` shows them"
            )
            if equivalent := _MINIO_EQUIVALENTS.get(name.lower()):
                remedy = f"The closest built-in policy to MinIO's {name} is {equivalent}"
            raise OperationFailed(
                f"the account {self.account} has no policy of this name. {remedy}"
            )
        return found[0]

    def policies_of(self, kind: str, name: str) -> IamDocument:
        """Return a principal's managed policy ARNs and inline policy names."""
        entity = {f"{kind}Name": name}
        attached = self.list_all(f"ListAttached{kind}Policies", "AttachedPolicies", **entity)
        inline = self.list_all(f"List{kind}Policies", "PolicyNames", **entity)
        return {"AttachedPolicies": [each["PolicyArn"] for each in attached], "OwnPolicies": inline}

    def print_list(self, items: list[IamDocument], fields: tuple[str, ...]) -> None:
        columns = {_label_of(field): field for field in fields}
        optional = [label for label, field in columns.items() if field in _OPTIONAL_COLUMNS]
        print_items(items, columns, as_json=self.as_json, optional=optional)

    def print_keys(self, keys: list[IamDocument]) -> None:
        optional = (field for field in _OPTIONAL_KEY_COLUMNS if any(field in key for key in keys))
        self.print_list(keys, (*_KEY_COLUMNS, *optional))

    def print_entity(self, entity: IamDocument) -> None:
        if self.as_json:
            print_json(entity)
            return
        print_fields((_label_of(name), _value_text(value)) for name, value in entity.items())

    def print_done(self, message: str) -> None:
        print_outcome({"done": message}, message, as_json=self.as_json)


def _label_of(member: str) -> str:
    """Convert one of AWS's member names to a label: AccessKeyId becomes "access key id"."""
    return re.sub("(?<=[a-z])(?=[A-Z])", " ", member).lower()


def _value_text(value: object) -> str:
    if value in ([], {}):
        return "none"
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ", ".join(value)
    return json.dumps(value) if isinstance(value, dict | list) else str(value)


def _read_policy(file: Path, validate: PolicyValidator = validate_identity_policy) -> str:
    """Read a policy file, or raise an error that says where it is wrong."""
    try:
        text = check_policy(read_text_file(file), validate)
    except PolicyRejected as error:
        raise OperationFailed(f"{file}: {escape_unprintable(str(error))}") from None
    for warning in list_policy_warnings(
        text, "trust" if validate is validate_trust_policy else "identity"
    ):
        print_message(f"warning: {file}: {escape_unprintable(warning)}", err=True)
    return text


def _format_expiration(until: str) -> str:
    """Convert `--until` to an ISO 8601 time. Raises OperationFailed."""
    with convert_errors(ValueError, to=OperationFailed, about="--until"):
        return parse_deadline(until, SystemClock().now_ns() / 1e9).isoformat()


@command(user_app, "create")
def create_user(
    iam: IamOptions,
    name: UserName,
    path: Annotated[
        str, typer.Option(help="IAM path, such as /staff/, by which policies can match users.")
    ] = "/",
) -> None:
    """Create a user. A new user has no permissions until a policy grants some."""
    iam.print_list([iam.call("CreateUser", UserName=name, Path=path)["User"]], _USER_COLUMNS)


@command(user_app, "list")
def list_users(iam: IamOptions) -> None:
    """List an account's users."""
    iam.print_list(iam.list_all("ListUsers", "Users"), _USER_COLUMNS)


@command(user_app, "delete")
def delete_user(iam: IamOptions, name: UserName) -> None:
    """Delete a user that has no keys, policies or groups."""
    iam.call("DeleteUser", UserName=name)
    iam.print_done(f"deleted {name}")


@command(user_app, "show")
def show_user(iam: IamOptions, name: UserName) -> None:
    """Show a user with its keys, groups and policies."""
    user = iam.call("GetUser", UserName=name)["User"]
    keys = iam.list_all("ListAccessKeys", "AccessKeyMetadata", UserName=name)
    groups = iam.list_all("ListGroupsForUser", "Groups", UserName=name)
    user["AccessKeys"] = {key["AccessKeyId"]: key["Status"] for key in keys}
    if expiring := [key for key in keys if "ExpirationDate" in key]:
        user["ExpirationDates"] = {key["AccessKeyId"]: key["ExpirationDate"] for key in expiring}
    user["Groups"] = [group["GroupName"] for group in groups]
    iam.print_entity(user | iam.policies_of("User", name))


@command(access_key_app, "create")
def create_access_key(
    iam: IamOptions,
    user: User,
    until: Annotated[
        str, typer.Option(metavar="DATE", help="When the key expires. Default: never.")
    ] = "",
    access_key: Annotated[str, typer.Option(help="Access key ID. Default: random.")] = "",
    secret_key_file: Annotated[
        Path | None, typer.Option(help="File with the secret key for --access-key.")
    ] = None,
    service_account: Annotated[
        bool,
        typer.Option(
            "--service-account",
            help="Create a service account, which does not count toward the limit of two keys.",
        ),
    ] = False,
    policy: Annotated[
        Path | None,
        typer.Option(
            help="JSON file with a policy that restricts the key. Implies --service-account."
        ),
    ] = None,
) -> None:
    """Create an access key for a user. A random secret is shown once."""
    secret = "" if secret_key_file is None else read_secret_file(secret_key_file)
    if bool(access_key) != bool(secret) or (secret_key_file and not secret):
        raise ConfigError("give --access-key together with a --secret-key-file that is not empty")
    document = "" if policy is None else _read_policy(policy)
    key = iam.call(
        "CreateServiceAccount" if service_account or policy else "CreateAccessKey",
        UserName=user,
        ExpirationDate=until and _format_expiration(until),
        AccessKeyId=access_key,
        SecretAccessKey=secret,
        PolicyDocument=document,
    )["AccessKey"]
    if secret:
        del key["SecretAccessKey"]
    iam.print_keys([key])


@command(access_key_app, "list")
def list_access_keys(iam: IamOptions, user: User) -> None:
    """List a user's access keys and service accounts."""
    iam.print_keys(iam.list_all("ListAccessKeys", "AccessKeyMetadata", UserName=user))


@command(access_key_app, "delete")
def delete_access_key(iam: IamOptions, access_key: AccessKeyId, user: User) -> None:
    """Delete an access key. Requests signed with it are rejected at once."""
    iam.call("DeleteAccessKey", UserName=user, AccessKeyId=access_key)
    iam.print_done(f"deleted {access_key}")


@command(access_key_app, "enable")
def enable_access_key(iam: IamOptions, access_key: AccessKeyId, user: KeyOwner = "") -> None:
    """Enable a disabled access key."""
    _set_key_status(iam, access_key, user, active=True)
    iam.print_done(f"enabled {access_key}")


@command(access_key_app, "disable")
def disable_access_key(iam: IamOptions, access_key: AccessKeyId, user: KeyOwner = "") -> None:
    """Disable an access key, but not its role sessions. For a leaked key, use `revoke`."""
    _set_key_status(iam, access_key, user, active=False)
    iam.print_done(f"disabled {access_key}")


def _set_key_status(iam: IamOptions, access_key: str, user: str, *, active: bool) -> None:
    if user:
        status = "Active" if active else "Inactive"
        iam.call("UpdateAccessKey", UserName=user, AccessKeyId=access_key, Status=status)
    else:
        path = named_resource_path(ACCESS_KEYS_PATH, access_key)
        iam.send("PUT", f"{path}/status", {"active": active})


@command(group_app, "show")
def show_group(iam: IamOptions, group: GroupName) -> None:
    """Show a group with its members and policies."""
    entity = iam.call("GetGroup", GroupName=group)["Group"]
    members = iam.list_all("GetGroup", "Users", GroupName=group)
    entity["Users"] = [user["UserName"] for user in members]
    iam.print_entity(entity | iam.policies_of("Group", group))


@command(group_app, "list")
def list_groups(iam: IamOptions) -> None:
    """List an account's groups."""
    iam.print_list(iam.list_all("ListGroups", "Groups"), _GROUP_COLUMNS)


@command(group_app, "create")
def create_group(iam: IamOptions, group: GroupName) -> None:
    """Create a group."""
    iam.call("CreateGroup", GroupName=group)
    iam.print_done(f"CreateGroup {group}")


@command(group_app, "delete")
def delete_group(iam: IamOptions, group: GroupName) -> None:
    """Delete a group that has no members and no policies."""
    iam.call("DeleteGroup", GroupName=group)
    iam.print_done(f"DeleteGroup {group}")


@command(group_app, "add")
def add_member(iam: IamOptions, group: GroupName, user: User) -> None:
    """Add a user to a group."""
    iam.call("AddUserToGroup", GroupName=group, UserName=user)
    iam.print_done(f"AddUserToGroup {group} {user}")


@command(group_app, "remove")
def remove_member(iam: IamOptions, group: GroupName, user: User) -> None:
    """Remove a user from a group."""
    iam.call("RemoveUserFromGroup", GroupName=group, UserName=user)
    iam.print_done(f"RemoveUserFromGroup {group} {user}")


@command(role_app, "create")
def create_role(
    iam: IamOptions,
    name: RoleName,
    trust: Annotated[
        Path,
        typer.Argument(
            metavar="FILE",
            help="JSON file with the trust policy, which says who may assume the role.",
        ),
    ],
) -> None:
    """Create a role. A new role has no permissions until a policy grants some."""
    document = _read_policy(trust, validate_trust_policy)
    result = iam.call("CreateRole", RoleName=name, AssumeRolePolicyDocument=document)
    iam.print_list([result["Role"]], _ROLE_COLUMNS)


@command(role_app, "list")
def list_roles(iam: IamOptions) -> None:
    """List an account's roles."""
    iam.print_list(iam.list_all("ListRoles", "Roles"), _ROLE_COLUMNS)


@command(role_app, "show")
def show_role(iam: IamOptions, name: RoleName) -> None:
    """Show a role with its trust policy and its policies."""
    role = iam.call("GetRole", RoleName=name)["Role"]
    role["AssumeRolePolicyDocument"] = json.loads(unquote(role["AssumeRolePolicyDocument"]))
    iam.print_entity(role | iam.policies_of("Role", name))


@command(role_app, "delete")
def delete_role(iam: IamOptions, name: RoleName) -> None:
    """Delete a role that has no policies. Its sessions end at once."""
    iam.call("DeleteRole", RoleName=name)
    iam.print_done(f"deleted {name}")


@command(policy_app, "show")
def show_policy(iam: IamOptions, name: PolicyName) -> None:
    """Show a managed policy with its document."""
    arn = iam.find_policy_arn(name)
    policy = iam.call("GetPolicy", PolicyArn=arn)["Policy"]
    result = iam.call("GetPolicyVersion", PolicyArn=arn, VersionId=policy["DefaultVersionId"])
    policy["Document"] = json.loads(unquote(result["PolicyVersion"]["Document"]))
    iam.print_entity(policy)


@command(policy_app, "create")
def create_policy(
    iam: IamOptions,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the new policy.")],
    file: Annotated[Path, typer.Argument(help="JSON file with the policy document.")],
) -> None:
    """Create a managed policy."""
    result = iam.call("CreatePolicy", PolicyName=name, PolicyDocument=_read_policy(file))
    iam.print_list([result["Policy"]], _POLICY_COLUMNS)


@command(policy_app, "list")
def list_policies(iam: IamOptions) -> None:
    """List an account's managed policies and the built-in ones."""
    iam.print_list(iam.list_all("ListPolicies", "Policies"), _POLICY_COLUMNS)


@command(policy_app, "delete")
def delete_policy(iam: IamOptions, name: PolicyName) -> None:
    """Delete a managed policy that is not attached."""
    arn = iam.find_policy_arn(name)
    iam.call("DeletePolicy", PolicyArn=arn)
    iam.print_done(f"deleted {arn}")


@command(policy_app, "attach")
def attach_policy(
    iam: IamOptions, name: PolicyName, user: User = "", group: Group = "", role: Role = ""
) -> None:
    """Attach a managed policy to a user, group or role.

    In place of MinIO's readwrite, use the built-in AmazonS3FullAccess. In place of readonly, use
    AmazonS3ReadOnlyAccess, which also allows listing.
    """
    _change_attachment(iam, "Attach", name, User=user, Group=group, Role=role)


@command(policy_app, "detach")
def detach_policy(
    iam: IamOptions, name: PolicyName, user: User = "", group: Group = "", role: Role = ""
) -> None:
    """Detach a managed policy from a user, group or role."""
    _change_attachment(iam, "Detach", name, User=user, Group=group, Role=role)


def _change_attachment(iam: IamOptions, verb: str, policy: str, **entities: str) -> None:
    named = [(kind, name) for kind, name in entities.items() if name]
    if len(named) != 1:
        raise ConfigError("give one of --user, --group and --role")
    ((kind, name),) = named
    arn = iam.find_policy_arn(policy)
    iam.call(f"{verb}{kind}Policy", **{f"{kind}Name": name, "PolicyArn": arn})
    iam.print_done(f"{verb.lower()}ed {arn}")
