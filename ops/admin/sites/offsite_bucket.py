"""Prepares a provider's bucket for a new offsite copy. Functions raise SiteError."""

from gateway.domain.versions import ENABLED
from gateway.metadata.settings.remotes import REGION_DEFAULT
from gateway.s3.xml import document, element
from ops.keeper.offsite.provider import Provider, ProviderRefused, fields_of


async def create_if_missing(provider: Provider, region: str) -> None:
    try:
        await provider.list_names("", limit=1)
    except ProviderRefused as error:
        if error.code != "NoSuchBucket":
            raise
        location = document("CreateBucketConfiguration", [element("LocationConstraint", region)])
        await provider.send("PUT", body=b"" if region == REGION_DEFAULT else location)


async def enable_versioning(provider: Provider) -> None:
    query, root = (("versioning", ""),), "VersioningConfiguration"
    if fields_of(await provider.send("GET", "", query), root).get("Status") != ENABLED:
        await provider.send("PUT", "", query, body=document(root, [element("Status", ENABLED)]))


async def add_expiry_rule(provider: Provider, keep_days: int) -> str:
    """Have replaced and deleted data expire, unless the bucket has rules. Describe the outcome."""
    query = (("lifecycle", ""),)
    rule = (
        "<Rule><ID>ostraka-offsite</ID><Filter><Prefix></Prefix></Filter><Status>Enabled</Status>"
        "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
        f"<NoncurrentVersionExpiration><NoncurrentDays>{keep_days}</NoncurrentDays>"
        "</NoncurrentVersionExpiration><AbortIncompleteMultipartUpload>"
        "<DaysAfterInitiation>30</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>"
    )
    try:
        try:
            await provider.send("GET", "", query)
        except ProviderRefused as error:
            if error.code != "NoSuchLifecycleConfiguration":
                raise
            await provider.send("PUT", "", query, body=document("LifecycleConfiguration", [rule]))
            return f"The provider keeps replaced and deleted data for {keep_days} days."
    except ProviderRefused as error:
        return f"No lifecycle rule was set, because {error}. Without one, deleted data is kept forever."
    return "The bucket keeps its lifecycle rules. They must expire only noncurrent versions."
