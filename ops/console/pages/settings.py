"""The bucket settings page, which shows each setting both as a form and as a document."""

import asyncio
from dataclasses import dataclass
from typing import Any, Final

from fastapi import Request, Response

from ops.console.documents import Fields, Shape, document_of, fields_of
from ops.console.forms import demand_seen, form_of, mark_of, one, parts, to
from ops.console.handlers import Routes, Show
from ops.console.responses import SETTINGS
from ops.console.setting_forms import (
    AUDIENCES,
    OWN_POLICY,
    SHAPES,
    audience_of,
    field_blamed,
    policy_for,
    typed,
)
from ops.console.store import Refused, Store
from ops.console.views.quotas import Typed, shown_quota, typed_quota
from ops.text.language import say

_NOTHING: Final = Fields({}, ())


@dataclass(slots=True)
class Setting:
    """One bucket setting, prepared for display.

    `fields` is None if the form cannot represent the document. `error` appears at the field that
    `error_field` names, or above the form if that is "". `seen` is the fingerprint of the stored
    document.
    """

    name: str
    text: str
    shape: Shape | None = None
    fields: Fields | None = None
    audience: str = ""
    error: str = ""
    blamed: str = ""
    seen: str = ""

    @property
    def summary(self) -> str:
        """A few words that describe the setting's current value."""
        if self.name == "policy":
            return say(f"audience.{self.audience}")
        if not self.text:
            return say("setting.not_set")
        if self.fields is not None and self.shape is not None and self.shape.row:
            return say(f"fields.{self.shape.noun}", count=len(self.fields.rows))
        return say("setting.is_set")

    @property
    def title(self) -> str:
        return say(f"setting.{self.name}")


class SettingPages:
    """Handlers that display and change bucket settings."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (
            ("GET", "/settings", self._settings),
            ("POST", "/settings", self._set),
            ("POST", "/settings/quota", self._set_quota),
            ("POST", "/versioning", self._set_versioning),
        )

    async def _settings(self, request: Request, store: Store) -> Response:
        return await self._page(request, store, request.query_params.get("bucket", ""))

    async def _page(
        self,
        request: Request,
        store: Store,
        bucket: str,
        failed: Setting | None = None,
        status: int = 200,
        quota: Typed | None = None,
    ) -> Response:
        """Render the settings page, with the user's input in place of a setting that failed to
        save.
        """
        (versioning, *texts), limits = await asyncio.gather(
            parts(store.versioning(bucket), *(store.setting(bucket, name) for name in SETTINGS)),
            _limits_of(store, bucket),
        )
        settings = []
        for name, text in zip(SETTINGS, texts, strict=True):
            if isinstance(text, Refused):
                continue
            setting = _setting(bucket, name, text)
            if failed is not None and failed.name == name:
                setting = failed
            setting.seen = mark_of(text)
            settings.append(setting)
        return self._show(
            request,
            "settings",
            status,
            bucket=bucket,
            versioning=versioning,
            settings=settings,
            audiences=AUDIENCES,
            own_policy=OWN_POLICY,
            limits=limits,
            quota=quota or shown_quota(limits or {}),
        )

    async def _set(self, request: Request, store: Store) -> Response:
        """Save one setting, either from its raw document (the field `text`) or from its form."""
        form = await form_of(request)
        bucket, name = one(form, "bucket"), one(form, "name")
        if name not in SETTINGS:
            raise Refused(404, "", say("error_page.not_found"))
        setting = Setting(name, one(form, "text"), SHAPES.get(name))
        if "text" in form:
            setting.audience = OWN_POLICY
        elif setting.shape is None:
            setting.audience = one(form, "audience")
            setting.text = policy_for(bucket, setting.audience)
        else:
            setting.fields = typed(form, setting.shape)
            setting.text = document_of(setting.fields, setting.shape)
        try:
            await demand_seen(form, lambda: store.setting(bucket, name))
            await store.set_setting(bucket, name, setting.text)
        except Refused as refused:
            if refused.status in (403, 404, 502, 503):
                raise
            setting.error = f"{refused} ({refused.code})" if refused.code else str(refused)
            _blame(setting, refused.told)
            return await self._page(request, store, bucket, setting, refused.status)
        return to("/settings", say("setting.saved", name=setting.title), bucket=bucket)

    async def _set_quota(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        bucket = one(form, "bucket")
        path = f"v1/buckets/{bucket}/quota"
        quota, limits = typed_quota(form)
        if quota.error:
            return await self._page(request, store, bucket, None, 400, quota)
        if any(value is not None for value in limits.values()):
            await store.administer("PUT", path, limits)
        else:
            await store.administer("DELETE", path)
        return to("/settings", say("setting.saved", name=say("quota")), bucket=bucket)

    async def _set_versioning(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        bucket, is_enabled = one(form, "bucket"), "enabled" in form
        await store.set_versioning(bucket, enabled=is_enabled)
        note = say("setting.versions_on" if is_enabled else "setting.versions_suspended")
        return to("/settings", note, bucket=bucket)


async def _limits_of(store: Store, bucket: str) -> dict[str, Any] | None:
    """Return a bucket's quota limits, or None if the session has no access to the admin API."""
    if not store.operates:
        return None
    found = await store.administer("GET", f"v1/buckets/{bucket}/quota")
    return found["quota"] or {}


def _setting(bucket: str, name: str, text: str) -> Setting:
    setting = Setting(name, text, SHAPES.get(name))
    if setting.shape is None:
        setting.audience = audience_of(bucket, text)
    else:
        setting.fields = fields_of(text, setting.shape)
    return setting


def _blame(setting: Setting, told: str) -> None:
    """Set `setting.error_field` to the field that the store's error message refers to, if any."""
    if setting.shape is None or setting.fields is None:
        return
    setting.blamed = field_blamed(told, setting.shape.head, setting.fields.head)
    rows = list(enumerate(setting.fields.rows, 1))
    for number, row in reversed(rows):  # The newest row is the most likely to be wrong.
        if not setting.blamed and (name := field_blamed(told, setting.shape.rows, row)):
            setting.blamed = f"{number}:{name}"
