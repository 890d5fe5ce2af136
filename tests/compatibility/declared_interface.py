"""Prints as JSON the public interface that the code and the files of one checkout declare.

`Checkout` runs this program with the modules of any release. `comparison.py` describes the output.
"""

import ast
import gc
import importlib
import json
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from pathlib import Path
from typing import Any, get_args
from unittest.mock import MagicMock

import yaml  # type: ignore[import-untyped]

from tests.compatibility.release_code import ROOT, build_command, find, has_module

PACKAGES = ("placement", "storage_node", "gateway", "ops")
Schema = dict[str, Any]
RESTRICTIONS = (
    *("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "minLength", "maxLength"),
    *("minItems", "maxItems", "uniqueItems", "minProperties", "maxProperties", "pattern"),
    *("propertyNames", "const", "format", "oneOf", "allOf", "not", "if", "dependencies"),
)
"""The keywords of JSON Schema that reject values, apart from types, choices and required fields."""
ADMIN_CODES = "admin error and notice codes"
FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
INTERFACE: dict[str, dict[str, dict[str, list[str]]]] = defaultdict(dict)


def add(kind: str, name: str, offers: Iterable[str] = (), requirements: Iterable[str] = ()) -> None:
    item = INTERFACE[kind].setdefault(name, {"offers": [], "requirements": []})
    item["offers"] += offers
    item["requirements"] += requirements


def add_command(name: str, command: Any) -> None:
    """Add a command, its parameters and its subcommands, including hidden ones."""
    add("commands", name)
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    for parameter in command.params:
        if parameter in arguments:
            labels = [f"argument {arguments.index(parameter) + 1}"]
        else:
            labels = [*parameter.opts, *parameter.secondary_opts]
        if parameter.required:
            add("commands", name, requirements=[labels[0]])
        for label in labels:
            add("options", f"{name} {label}", *describe_parameter(parameter))
        if parameter.envvar:
            add("variables", parameter.envvar, [f"sets {name} {labels[0]}"])
    for word, child in getattr(command, "commands", {}).items():
        add_command(f"{name} {word}", child)


def describe_parameter(parameter: Any) -> tuple[list[str], list[str]]:
    annotation, default = parameter.type_descriptor.annotation, parameter.default
    offers = ["flag" if getattr(parameter, "is_flag", False) else "takes a value"]
    if not parameter.required and default is not None:
        offers.append(f"default {default.value if isinstance(default, Enum) else default}")
    if parameter.multiple or parameter.nargs == -1:
        offers.append("repeatable")
    limits = parameter.type_descriptor.parameter_info
    requirements = [f"{end} {getattr(limits, end)}" for end in ("min", "max")]
    requirements = [each for each in requirements if not each.endswith("None")]
    for kind in (annotation, *get_args(annotation)):
        if isinstance(kind, type) and issubclass(kind, Enum):
            offers += [f"choice {member.value}" for member in kind]
            requirements.append("one of the choices")
        elif kind in (int, float) and limits.parser is None:
            requirements += ["a number", "an integer"] if kind is int else ["a number"]
    return offers, requirements


def add_variables() -> None:
    for name in find(
        "ops.config.environment:KNOWN_VARIABLES",
        "ops.serve_config:_KNOWN_VARIABLES",
        "ops.config:_KNOWN_VARIABLES",
    ):
        add("variables", name, ["accepted at startup"])


def walk_schema(path: str, schema: Schema, document: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield a schema and those inside it by path. A union yields each member under one path."""
    if reference := schema.get("$ref"):
        target = document
        for part in reference.split("/")[1:]:
            target = target[part]
        schema = target | {key: value for key, value in schema.items() if key != "$ref"}
    if "anyOf" in schema:
        for member in schema["anyOf"]:
            outer = {key: value for key, value in schema.items() if key != "anyOf"}
            yield from walk_schema(path, outer | member, document)
        return
    yield path, schema
    inner = {f"{path}.{name}": each for name, each in schema.get("properties", {}).items()}
    inner |= {f"{path}[{index}]": each for index, each in enumerate(schema.get("prefixItems", ()))}
    inner |= {f"{path}[]": schema.get("items"), f"{path}.*": schema.get("additionalProperties")}
    for inner_path, each in inner.items():
        if isinstance(each, dict):
            yield from walk_schema(inner_path, each, document)


def list_types(schema: Schema) -> list[str]:
    types = schema.get("type", [])
    return [f"type {each}" for each in ([types] if isinstance(types, str) else types)]


def add_input(kind: str, name: str, root: Schema, document: Schema) -> None:
    """Add what a schema accepts. Later releases may accept more, but not less."""
    for path, schema in walk_schema(name, root, document):
        offers = list_types(schema) + [f"choice {each}" for each in schema.get("enum", ())]
        if "type number" in offers:
            offers.append("type integer")
        if schema.get("default") is not None:
            offers.append(f"default {schema['default']}")
        requirements = [f"{key} {schema[key]}" for key in RESTRICTIONS if key in schema]
        requirements += [f"field {field}" for field in schema.get("required", ())]
        requirements += [
            f"restricted {key}" for key in ("type", "enum", "items") if schema.get(key)
        ]
        if schema.get("additionalProperties", True) is not True:
            requirements.append("restricted fields")
        add(kind, path, offers, requirements)


def add_output(kind: str, name: str, root: Schema, document: Schema) -> None:
    """Add what a schema promises. Clients must handle each type, so a new type is a requirement."""
    for path, schema in walk_schema(name, root, document):
        add(kind, path, [f"value {each}" for each in schema.get("enum", ())], list_types(schema))


def add_routes() -> None:
    build = find("ops.admin.api.app:build_admin_app", "ops.admin.api:admin_app")
    document = build(MagicMock(), MagicMock()).openapi()
    # Only the published schema describes responses, and the first two releases have none.
    published: Schema = {"paths": {}}
    if has_module("ops.admin.api.app"):
        published = find("ops.admin.api.app:openapi_schema")(find("ops.admin.api.app:ROUTERS"))
    for route, operation in list_operations(document):
        add("routes", route, [f"status {code}" for code in operation["responses"] if code < "300"])
        for parameter in operation.get("parameters", ()):
            if parameter["in"] != "path":
                name = f"{route} ?{parameter['name']}"
                add_input("request fields", name, parameter["schema"], document)
                add("routes", route, requirements=[name] if parameter["required"] else [])
        if body := operation.get("requestBody"):
            add("routes", route, requirements=["body"] if body.get("required") else [])
            schema = body["content"]["application/json"]["schema"]
            add_input("request fields", f"{route} body", schema, document)
    for route, operation in list_operations(published):
        for status, response in operation["responses"].items():
            if "content" in response and status != "422":
                name = "error" if status == "default" else f"{route} response"
                schema = response["content"]["application/json"]["schema"]
                add_output("response fields", name, schema, published)


def list_operations(document: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield the routes without the names of their path parameters, which clients do not send."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield f"{method.upper()} {re.sub(r'{[^}]*}', '{}', path)}", operation


def add_operations() -> None:
    for operation in find("gateway.operations.registry:OPERATIONS"):
        add("S3 operations", operation.name)
    for name in find("gateway.iam.registry:ACTIONS"):
        add("IAM operations", name)
    for module in filter(
        has_module, ("gateway.minio.admin.service", "gateway.minio_admin.service")
    ):
        for name, table in vars(importlib.import_module(module)).items():
            for method, path in table if name.endswith("_ROUTES") else ():
                add("MinIO admin routes", f"{method} {path}")


def add_metrics() -> None:
    (module,) = filter(has_module, ("ops.generators.reference.metrics", "ops.reference.metrics"))
    for family in find(f"{module}:iter_metric_families", f"{module}:families")():
        labels = [f"label {label}" for label in family.labels]
        # A new label is a requirement, because it splits the series that a query expects.
        add("metrics", family.name, [family.kind, *labels, *family.samples], labels)


def add_alerts() -> None:
    for group in read_yaml("ops/alerts/ostraka.yaml")["groups"]:
        for rule in group["rules"]:
            labels = [f"label {label}" for label in rule.get("labels", ())]
            add("alerts", rule.get("alert") or rule["record"], labels)


def add_codes() -> None:
    if has_module("ops.health.problems"):
        for code in find("ops.health.problems:Code"):
            add("problem codes", code.value)
    nodes = [
        node
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if "console" not in path.parts and re.search("Error|[Nn]otice", text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call | ast.Tuple | ast.ClassDef | FUNCTION)
    ]
    for node in nodes:
        match node:  # the rows of error tables
            case ast.Tuple([ast.Constant(str(code)), ast.Constant(int(status)), *_]):
                if 400 <= status < 600:
                    add("S3 and IAM error codes", code, [f"status {status}"])
            case ast.Tuple([ast.Constant(int()), ast.Constant(str(code)), ast.Constant(str(why))]):
                add(ADMIN_CODES, code)
                add(ADMIN_CODES, why)
    add_admin_codes(nodes)


def add_admin_codes(nodes: Sequence[ast.AST]) -> None:
    """Add each literal that is passed as a `code` or a `reason`."""
    signatures = find_signatures(nodes)
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        callee = ast.unparse(call.func).rpartition(".")[2]
        for signature in signatures.get(callee, ()):
            names = [each.arg for each in (*signature.posonlyargs, *signature.args)]
            names = [name for name in names if name not in ("self", "cls")]
            keywords = {each.arg: each.value for each in call.keywords if each.arg}
            given = dict(zip(names, call.args, strict=False)) | keywords
            for name in given.keys() & {"code", "reason"}:
                for code in list_literals(given[name]):
                    add(ADMIN_CODES, code)


def find_signatures(nodes: Sequence[ast.AST]) -> dict[str, list[ast.arguments]]:
    """Return the parameters of all functions and constructors, including inherited ones, by name."""
    signatures = defaultdict(list)
    bases: dict[str, list[str]] = {}
    for node in nodes:
        if isinstance(node, FUNCTION):
            signatures[node.name].append(node.args)
        elif isinstance(node, ast.ClassDef):
            methods = [each for each in node.body if isinstance(each, ast.FunctionDef)]
            if own := [method.args for method in methods if method.name == "__init__"]:
                signatures[node.name] += own
            else:
                bases[node.name] = [ast.unparse(base) for base in node.bases]

    def inherit(name: str) -> list[ast.arguments]:
        parents = [base for base in bases.get(name, ()) if base != name]
        return signatures.get(name) or [each for base in parents for each in inherit(base)]

    return {name: inherit(name) for name in {*signatures, *bases} - {"__init__"}}


def list_literals(node: ast.expr) -> list[str]:
    match node:
        case ast.Constant(str(text)) if text.isidentifier():
            return [text]
        case ast.IfExp():
            return list_literals(node.body) + list_literals(node.orelse)
    return []


def add_chart() -> None:
    schema = json.loads((ROOT / "helm/ostraka/values.schema.json").read_text())
    add_input("chart schema", "values", schema, schema)
    add_chart_defaults("values", read_yaml("helm/ostraka/values.yaml"))


def add_chart_defaults(path: str, value: Any) -> None:
    if isinstance(value, dict) and value:
        for name, inner in value.items():
            add_chart_defaults(f"{path}.{name}", inner)
    else:
        add("chart values", path, [f"default {json.dumps(value)}"])


def read_yaml(path: str) -> Any:
    return yaml.load((ROOT / path).read_text(), yaml.CSafeLoader)


def main() -> None:
    gc.disable()  # it would scan the syntax trees again and again
    add_command("ostraka", build_command())
    add_variables()
    add_routes()
    add_operations()
    add_metrics()
    add_alerts()
    add_codes()
    add_chart()
    for name, module in sys.modules.items():
        if name.partition(".")[0] in PACKAGES and not str(module.__file__).endswith(".so"):
            assert Path(str(module.__file__)).is_relative_to(ROOT), f"{name} is not from {ROOT}"
    json.dump(INTERFACE, sys.stdout)


if __name__ == "__main__":
    main()
