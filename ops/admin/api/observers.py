"""Lists the admin API requests that observers may make. All others are denied.

Nothing here may change the store or reveal a secret. That rules out copies of the metadata, and
the URLs of destinations and remotes, which can contain tokens.
"""

from typing import Final

from ops.admin.errors import AdminError

_READABLE_PATHS: Final = """
    caller openapi.json status doctor clock history requests request-counts lost-objects
    object-shards site offsite drives ok-to-stop settings schemes storage-classes usage tenant-usage
    accounts accounts/{name}/quota administrators access-keys/{access_key} kms-keys
    ldap/settings ldap/users ldap/attachments ldap/keys rate-limits rate-limits/{kind}/{name:path}
    buckets bucket-sizes bucket-schemes/{bucket} deleted-buckets buckets/{name}
    buckets/{name}/quota buckets/{name}/compression buckets/{name}/reencoding
    buckets/{name}/history buckets/{name}/snapshots buckets/{name}/changes buckets/{name}/activity
    buckets/{name}/rewind-preview buckets/{name}/rewinds buckets/{name}/rewinds/{rewind_id}
"""
_READING_IAM_ACTIONS: Final = """
    GetAccountSummary GetUser ListUsers ListAccessKeys GetAccessKeyLastUsed ListGroupsForUser
    GetGroup ListGroups GetRole ListRoles GetPolicy ListPolicies GetPolicyVersion
    ListPolicyVersions ListEntitiesForPolicy GetUserPolicy GetGroupPolicy GetRolePolicy
    ListUserPolicies ListGroupPolicies ListRolePolicies ListAttachedUserPolicies
    ListAttachedGroupPolicies ListAttachedRolePolicies
    GetOpenIDConnectProvider ListOpenIDConnectProviders
"""
OBSERVER_ROUTES: Final = frozenset(
    {("POST", "/api/v1/iam"), *(("GET", f"/api/v1/{each}") for each in _READABLE_PATHS.split())}
)
OBSERVER_IAM_ACTIONS: Final = frozenset(_READING_IAM_ACTIONS.split())


def observer_denied() -> AdminError:
    message = "An observer can neither change anything nor see secrets. Ask an administrator."
    return AdminError(403, "AccessDenied", message, "observer")
