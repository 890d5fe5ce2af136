"""A mypy plugin that keeps the layout fields of `ObjectRecord` inside `gateway.metadata.content`.

It needs types, because other records have fields with the same names.
"""

from mypy.plugin import AttributeContext, FunctionContext, Plugin
from mypy.types import Type

RECORD = "gateway.metadata.records.ObjectRecord"
FIELDS = {"data", "parts", "manifest", "compression", "saved_bytes", "is_appended", "linked_parts"}
ALLOWED_PATHS = (
    "gateway/metadata/content.py",
    "gateway/metadata/records.py",
    "gateway/operations/objects/get_object.py",
    "tests/",
)
MESSAGE = "Use gateway.metadata.content instead of the layout fields of ObjectRecord"


def _report(context: AttributeContext | FunctionContext) -> None:
    if not any(path in context.api.path for path in ALLOWED_PATHS):
        context.api.fail(MESSAGE, context.context)


def _check_attribute(context: AttributeContext) -> Type:
    _report(context)
    return context.default_attr_type


def _check_keywords(context: FunctionContext) -> Type:
    names = {name for group in context.arg_names for name in group}
    if RECORD in str(context.default_return_type) and names & FIELDS:
        _report(context)
    return context.default_return_type


class LayoutFields(Plugin):
    def get_attribute_hook(self, fullname):
        owner, _, name = fullname.rpartition(".")
        return _check_attribute if owner == RECORD and name in FIELDS else None

    def get_function_hook(self, fullname):
        return _check_keywords if fullname in (RECORD, "msgspec.structs.replace") else None


def plugin(_version):
    return LayoutFields
