"""Prepares a provider's bucket for a new offsite copy. Functions raise SiteError."""

from typing import Final

from gateway.domain.versions import ENABLED
from gateway.http_client.documents import parse_entries
from gateway.metadata.errors import SiteError
from gateway.metadata.settings.remotes import REGION_DEFAULT
from gateway.s3.xml import document, element
from ops.keeper.offsite.provider import Provider, ProviderRefused, fields_of

KEEP_DAYS_DEFAULT: Final = 30
_RULE_ID: Final = "ostraka-offsite"
_LIFECYCLE: Final = "LifecycleConfiguration"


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


async def set_expiry(provider: Provider, keep_days: int | None) -> str:
    """Have replaced and deleted data expire, unless the bucket has other rules. Describe the outcome."""
    try:
        body = (await provider.send("GET", "", (("lifecycle", ""),))).body
    except ProviderRefused as error:
        if error.code != "NoSuchLifecycleConfiguration":
            return (
                f"The bucket's lifecycle rules were neither checked nor changed, because {error}."
            )
        body = b""
    expirations = parse_entries(body, _LIFECYCLE, "*[{*}Status='Enabled']/{*}Expiration") or ()
    if any(each.get("Days", "0") != "0" or "Date" in each for each in expirations):
        raise SiteError("a lifecycle rule expires its current objects; remove that rule")
    names = [each.get("ID") for each in parse_entries(body, _LIFECYCLE, "{*}Rule") or ()]
    if names and (keep_days is None or names != [_RULE_ID]):
        return "The bucket keeps its lifecycle rules."
    return await _put_rule(provider, keep_days or KEEP_DAYS_DEFAULT)


async def _put_rule(provider: Provider, keep_days: int) -> str:
    rule = (
        f"<Rule><ID>{_RULE_ID}</ID><Filter><Prefix></Prefix></Filter><Status>Enabled</Status>"
        "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
        f"<NoncurrentVersionExpiration><NoncurrentDays>{keep_days}</NoncurrentDays>"
        "</NoncurrentVersionExpiration><AbortIncompleteMultipartUpload>"
        "<DaysAfterInitiation>30</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>"
    )
    try:
        await provider.send("PUT", "", (("lifecycle", ""),), body=document(_LIFECYCLE, [rule]))
    except ProviderRefused as error:
        return f"No lifecycle rule was set, because {error}. Without one, deleted data is kept forever."
    return f"The provider keeps replaced and deleted data for {keep_days} days."
