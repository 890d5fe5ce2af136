"""The names of policy actions. Bucket policies that name unknown actions are rejected.

Otherwise a misspelled action would be accepted, and a Deny with it would have no effect. Source:
Service Authorization Reference, "Actions, resources, and condition keys for Amazon S3".
"""

from typing import Final

from gateway.domain.policy.document import Policy
from gateway.domain.policy.errors import (
    Fault,
    MalformedPolicy,
    Problem,
    attribute_errors_to_statement,
)
from gateway.domain.policy.wildcards import resolve_no_variables

# Grouped by verb: BucketAcl under Get is s3:GetBucketAcl.
_S3_ACTION_NAMES_BY_VERB: Final = {
    "": """AbortMultipartUpload AssociateAccessGrantsIdentityCenter BypassGovernanceRetention
        DescribeJob DescribeMultiRegionAccessPointOperation
        DissociateAccessGrantsIdentityCenter InitiateReplication
        ObjectOwnerOverrideToBucketOwner PauseReplication ReplicateDelete ReplicateObject
        ReplicateTags RestoreObject SubmitMultiRegionAccessPointRoutes TagResource
        UntagResource""",
    "Create": """AccessGrant AccessGrantsInstance AccessGrantsLocation AccessPoint
        AccessPointForObjectLambda Bucket BucketMetadataTableConfiguration Job
        MultiRegionAccessPoint StorageLensGroup""",
    "Delete": """AccessGrant AccessGrantsInstance AccessGrantsInstanceResourcePolicy
        AccessGrantsLocation AccessPoint AccessPointForObjectLambda AccessPointPolicy
        AccessPointPolicyForObjectLambda Bucket BucketMetadataTableConfiguration BucketPolicy
        BucketWebsite JobTagging MultiRegionAccessPoint Object ObjectAnnotation ObjectTagging
        ObjectVersion ObjectVersionAnnotation ObjectVersionTagging StorageLensConfiguration
        StorageLensConfigurationTagging StorageLensGroup""",
    "Get": """AccelerateConfiguration AccessGrant AccessGrantsInstance
        AccessGrantsInstanceForPrefix AccessGrantsInstanceResourcePolicy AccessGrantsLocation
        AccessPoint AccessPointConfigurationForObjectLambda AccessPointForObjectLambda
        AccessPointPolicy AccessPointPolicyForObjectLambda AccessPointPolicyStatus
        AccessPointPolicyStatusForObjectLambda AccountPublicAccessBlock AnalyticsConfiguration
        BucketAbac BucketAcl BucketCORS BucketLocation BucketLogging
        BucketMetadataTableConfiguration BucketNotification BucketObjectLockConfiguration
        BucketOwnershipControls BucketPolicy BucketPolicyStatus BucketPublicAccessBlock
        BucketRequestPayment BucketTagging BucketVersioning BucketWebsite DataAccess
        EncryptionConfiguration IntelligentTieringConfiguration InventoryConfiguration
        JobTagging LifecycleConfiguration MetricsConfiguration MultiRegionAccessPoint
        MultiRegionAccessPointPolicy MultiRegionAccessPointPolicyStatus
        MultiRegionAccessPointRoutes Object ObjectAcl ObjectAnnotation ObjectAttributes
        ObjectLegalHold ObjectRetention ObjectTagging ObjectTorrent ObjectVersion
        ObjectVersionAcl ObjectVersionAnnotation ObjectVersionAttributes
        ObjectVersionForReplication ObjectVersionTagging ObjectVersionTorrent
        ReplicationConfiguration StorageLensConfiguration StorageLensConfigurationTagging
        StorageLensDashboard StorageLensGroup""",
    "List": """AccessGrants AccessGrantsInstances AccessGrantsLocations AccessPoints
        AccessPointsForObjectLambda AllMyBuckets Bucket BucketMultipartUploads BucketVersions
        CallerAccessGrants Jobs MultiRegionAccessPoints MultipartUploadParts ObjectAnnotations
        ObjectVersionAnnotations StorageLensConfigurations StorageLensGroups TagsForResource""",
    "Listen": "BucketNotification Notification",  # MinIO's
    "Put": """AccelerateConfiguration AccessGrantsInstanceResourcePolicy
        AccessPointConfigurationForObjectLambda AccessPointPolicy
        AccessPointPolicyForObjectLambda AccessPointPublicAccessBlock AccountPublicAccessBlock
        AnalyticsConfiguration BucketAbac BucketAcl BucketCORS BucketLogging BucketNotification
        BucketObjectLockConfiguration BucketOwnershipControls BucketPolicy
        BucketPublicAccessBlock BucketRequestPayment BucketTagging BucketVersioning
        BucketWebsite EncryptionConfiguration IntelligentTieringConfiguration
        InventoryConfiguration JobTagging LifecycleConfiguration MetricsConfiguration
        MultiRegionAccessPointPolicy Object ObjectAcl ObjectAnnotation ObjectLegalHold
        ObjectRetention ObjectTagging ObjectVersionAcl ObjectVersionAnnotation
        ObjectVersionTagging ReplicationConfiguration StorageLensConfiguration
        StorageLensConfigurationTagging""",
    "Read": "BucketChanges BucketHistory ObjectHistory",  # Ostraka's
    "Update": """AccessGrantsLocation BucketMetadataAnnotationTableConfiguration
        BucketMetadataInventoryTableConfiguration BucketMetadataJournalTableConfiguration
        JobPriority JobStatus ObjectEncryption StorageLensGroup""",
}
S3_ACTIONS: Final = frozenset(
    f"s3:{verb}{rest}" for verb, names in _S3_ACTION_NAMES_BY_VERB.items() for rest in names.split()
)


def _with_service_prefix(service: str, names: str) -> frozenset[str]:
    return frozenset(f"{service}:{name}" for name in names.split())


MINIO_ONLY_ACTIONS: Final = _with_service_prefix(
    "s3",
    """DeleteBucketCors ForceDeleteBucket GetBucketQOS GetObjectVersionAnnotationForReplication
    HeadBucket PutBucketQOS PutObjectFanOut ReplicateObjectAnnotation
    ResetBucketReplicationState""",
)
ADMIN_ACTIONS: Final = _with_service_prefix(
    "admin",
    """AddUserToGroup AttachUserOrGroupPolicy BandwidthMonitor CancelBatchJob
    ChangeMyPassword ClusterInfo ConfigUpdate ConsoleLog CreatePolicy CreateServiceAccount
    CreateUser DataUsageInfo Decommission DeletePolicy DeleteUser DeltaSharing
    DeltaSharingCreateShare DeltaSharingCreateToken DeltaSharingDeleteShare
    DeltaSharingDeleteToken DeltaSharingGetShare DeltaSharingListShares
    DeltaSharingListTokens DeltaSharingUpdateShare DescribeBatchJob DisableGroup DisableUser
    DistJobStatus DriveInfo DriveList EnableGroup EnableUser ExportBucketMetadata ExportIAM
    ForceUnlock GenerateBatchJob GetBucketCompression GetBucketQuota GetBucketTarget
    GetGroup GetPolicy GetUser Heal ImportBucketMetadata ImportIAM InspectData
    InventoryControl KMSBackup KMSCreateKey KMSEnable KMSKeyRotate KMSKeyStatus KMSRestore
    LicenseInfo ListBatchJobs ListGroups ListServiceAccounts ListTemporaryAccounts ListTier
    ListUserPolicies ListUsers NodeInfo NodeList OBDInfo PoolInfo PoolList Profiling
    Prometheus ReadAPILogs ReadAlerts ReadAuditLogs ReadErrorLogs Rebalance
    RemoveServiceAccount RemoveUserFromGroup ReplicationDiff ServerInfo ServerTrace
    ServerUpdate ServiceCordon ServiceFreeze ServiceRestart ServiceStop SetBucketCompression
    SetBucketQuota SetBucketTarget SetInfo SetTier SiteReplicationAdd SiteReplicationDisable
    SiteReplicationInfo SiteReplicationOperation SiteReplicationRemove SiteReplicationResync
    StartBatchJob StorageInfo TablesReplicationAdd TablesReplicationCatalogAdmin
    TablesReplicationInfo TablesReplicationRemove TablesReplicationStartFailover
    TopLocksInfo UpdatePolicyAssociation UpdateServiceAccount""",
)
"""The actions of MinIO's admin API."""
IAM_ACTIONS: Final = _with_service_prefix(
    "iam",
    """AcceptDelegationRequest AcquireRole AddClientIDToOpenIDConnectProvider
    AddRoleToInstanceProfile AddUserToGroup AssociateDelegationRequest AttachGroupPolicy
    AttachRolePolicy AttachUserPolicy ChangePassword CreateAccessKey CreateAccountAlias
    CreateDelegationRequest CreateGroup CreateInstanceProfile CreateLoginProfile
    CreateOpenIDConnectProvider CreatePolicy CreatePolicyVersion CreateRole
    CreateSAMLProvider CreateServiceLinkedRole CreateServiceSpecificCredential CreateUser
    CreateVirtualMFADevice DeactivateMFADevice DeleteAccessKey DeleteAccountAlias
    DeleteAccountPasswordPolicy DeleteGroup DeleteGroupPolicy DeleteInstanceProfile
    DeleteLoginProfile DeleteOpenIDConnectProvider DeletePolicy DeletePolicyVersion
    DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy DeleteSAMLProvider
    DeleteSSHPublicKey DeleteServerCertificate DeleteServiceLinkedRole
    DeleteServiceSpecificCredential DeleteSigningCertificate DeleteUser
    DeleteUserPermissionsBoundary DeleteUserPolicy DeleteVirtualMFADevice DetachGroupPolicy
    DetachRolePolicy DetachUserPolicy DisableOrganizationsRootCredentialsManagement
    DisableOrganizationsRootSessions DisableOutboundWebIdentityFederation EnableMFADevice
    EnableOrganizationsRootCredentialsManagement EnableOrganizationsRootSessions
    EnableOutboundWebIdentityFederation GenerateCredentialReport
    GenerateOrganizationsAccessReport GenerateServiceLastAccessedDetails
    GetAccessKeyLastUsed GetAccountAuthorizationDetails GetAccountPasswordPolicy
    GetAccountProperties GetAccountSummary GetContextKeysForCustomPolicy
    GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest GetGroup
    GetGroupPolicy GetHumanReadableSummary GetInstanceProfile GetLoginProfile GetMFADevice
    GetOpenIDConnectProvider GetOrganizationsAccessReport
    GetOutboundWebIdentityFederationInfo GetPolicy GetPolicyVersion GetRole GetRolePolicy
    GetRoleTemplateVersion GetSAMLProvider GetSSHPublicKey GetServerCertificate
    GetServiceLastAccessedDetails GetServiceLastAccessedDetailsWithEntities
    GetServiceLinkedRoleDeletionStatus GetUser GetUserPolicy ListAccessKeys
    ListAccountAliases ListAttachedGroupPolicies ListAttachedRolePolicies
    ListAttachedUserPolicies ListDelegationRequests ListEntitiesForPolicy ListGroupPolicies
    ListGroups ListGroupsForUser ListInstanceProfileTags ListInstanceProfiles
    ListInstanceProfilesForRole ListMFADeviceTags ListMFADevices
    ListOpenIDConnectProviderTags ListOpenIDConnectProviders ListOrganizationsFeatures
    ListPolicies ListPoliciesGrantingServiceAccess ListPolicyTags ListPolicyVersions
    ListRolePolicies ListRoleTags ListRoles ListSAMLProviderTags ListSAMLProviders
    ListSSHPublicKeys ListServerCertificateTags ListServerCertificates
    ListServiceSpecificCredentials ListSigningCertificates ListUserPolicies ListUserTags
    ListUsers ListVirtualMFADevices PassRole PutAccountProperties PutGroupPolicy
    PutRolePermissionsBoundary PutRolePolicy PutUserPermissionsBoundary PutUserPolicy
    RejectDelegationRequest RemoveClientIDFromOpenIDConnectProvider
    RemoveRoleFromInstanceProfile RemoveUserFromGroup ResetServiceSpecificCredential
    ResyncMFADevice SendDelegationToken SetDefaultPolicyVersion
    SetSecurityTokenServicePreferences SimulateCustomPolicy SimulatePrincipalPolicy
    TagInstanceProfile TagMFADevice TagOpenIDConnectProvider TagPolicy TagRole
    TagSAMLProvider TagServerCertificate TagUser UntagInstanceProfile UntagMFADevice
    UntagOpenIDConnectProvider UntagPolicy UntagRole UntagSAMLProvider
    UntagServerCertificate UntagUser UpdateAccessKey UpdateAccountPasswordPolicy
    UpdateAssumeRolePolicy UpdateDelegationRequest UpdateGroup UpdateLoginProfile
    UpdateOpenIDConnectProvider UpdateOpenIDConnectProviderThumbprint UpdateRole
    UpdateRoleDescription UpdateSAMLProvider UpdateSSHPublicKey UpdateServerCertificate
    UpdateServiceSpecificCredential UpdateSigningCertificate UpdateUser UploadSSHPublicKey
    UploadServerCertificate UploadSigningCertificate""",
)
STS_ACTIONS: Final = _with_service_prefix(
    "sts",
    """AssumeRole AssumeRoleLDAPIdentity AssumeRoleWithClientCertificate
    AssumeRoleWithClientGrants AssumeRoleWithCustomToken AssumeRoleWithSAML
    AssumeRoleWithWebIdentity AssumeRoot DecodeAuthorizationMessage GetAccessKeyInfo
    GetCallerIdentity GetDelegatedAccessToken GetFederationToken GetScopedCredentials
    GetServiceBearerToken GetSessionToken GetWebIdentityToken SetContext SetSourceIdentity
    TagSession""",
)


def reject_unknown_actions(policy: Policy) -> None:
    """Raise MalformedPolicy if an action pattern matches no S3 action.

    Use this only on new policies. Stored policies must keep their meaning.
    """
    for number, statement in enumerate(policy.statements, 1):
        for pattern in statement.actions:
            if pattern.text in S3_ACTIONS:
                continue
            if not any(pattern.matches(action, resolve_no_variables) for action in S3_ACTIONS):
                fault = Fault(
                    Problem.UNKNOWN_ACTION, statement.action_field, pattern.text, S3_ACTIONS
                )
                with attribute_errors_to_statement(number, statement.sid):
                    raise MalformedPolicy("Policy has invalid action", fault=fault)
