"""Renders the server's OpenAPI document as `docs/reference/rest-api.md`."""

import html
import itertools

UPDATE_COMMAND = "UPDATE_API_REFERENCE=1 pytest packaging/tests -k api_reference"
PREFIX = "/coracle/v1/namespaces/{namespace}"
METHODS = ["get", "put", "post", "patch", "delete"]
TAGS = ["Applications", "Runs", "Data", "Tokens", "Meta"]
INTRODUCTION = f"""\
# REST API

<!-- Generated from the OpenAPI document. To update it, run `{UPDATE_COMMAND}`. -->

Every server publishes this reference as an OpenAPI document at `/coracle/v1/openapi.json`. For examples and error
codes, see [Deploy with the REST API](../guides/applications/rest-api.md).

Requests need a [bearer token](../guides/applications/permissions.md), and errors are [`Status`](#status) objects. Paths
without a leading slash are relative to `{PREFIX}/`."""


def render(document):
    operations = [
        (method, path, item[method])
        for path, item in sorted(document["paths"].items())
        for method in METHODS
        if method in item
    ]
    operations.sort(key=lambda entry: TAGS.index(entry[2]["tags"][0]))

    blocks = [INTRODUCTION]
    described = {}
    for tag, group in itertools.groupby(operations, key=lambda entry: entry[2]["tags"][0]):
        blocks.append(f"## {tag}")
        for method, path, operation in group:
            blocks += describe_operation(method, path, operation, described)

    blocks.append("## Schemas")
    for name, schema in sorted(document["components"]["schemas"].items()):
        blocks += [f"### {name}", text(schema), table("Field", fields(schema))]
    return "\n\n".join(filter(None, blocks)) + "\n"


def describe_operation(method, path, operation, described):
    """Parameters that are already in `described` become links to the operation that first had them."""
    name = operation["operationId"]
    rows = []
    repeated = {}
    for parameter in operation.get("parameters", []):
        label = f"`{parameter['name']}`" + " (header)" * (parameter["in"] == "header")
        row = (label, type_name(parameter["schema"]), text(parameter) or text(parameter["schema"]))
        first = described.setdefault(row, name)
        if first == name:
            rows.append(row)
        else:
            repeated.setdefault(first, []).append(label)

    notes = [f"- Parameters as in {link(first)}: {', '.join(labels)}" for first, labels in repeated.items()]
    if body := operation.get("requestBody"):
        notes.append(f"- Body{contents(body)}: {text(body)}")
    for code, response in sorted(operation["responses"].items()):
        if code != "default":
            notes.append(f"- Response {code}{contents(response)}: {text(response)}")

    request = f"`{method.upper()} {path.removeprefix(PREFIX + '/')}`"
    summary = f"{request}: {operation['summary']}. {text(operation)}".strip()
    return [f"### {name}", summary, table("Parameter", rows), "\n".join(notes)]


def contents(message):
    names = []
    for media_type, media in message.get("content", {}).items():
        schema = media.get("schema", {})
        names.append(type_name(schema) if "$ref" in schema else f"`{media_type}`")
    return f" ({' or '.join(names)})" if names else ""


def fields(schema):
    properties = sorted(schema.get("properties", {}).items())
    return [(f"`{name}`", type_name(field), text(field)) for name, field in properties]


def type_name(schema):
    if schema is True:
        return "any"
    if "$ref" in schema:
        return link(schema["$ref"].rpartition("/")[2])
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"] if value is not None)
    if alternatives := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(filter(None, map(type_name, alternatives)))
    if "items" in schema:
        return f"list of {type_name(schema['items'])}"
    types = schema.get("type", "any")
    return " or ".join(name for name in ([types] if isinstance(types, str) else types) if name != "null")


def link(name):
    return f"[{name}](#{name.lower()})"


def text(node):
    description = html.escape(node.get("description", "").strip(), quote=False)
    return description.replace("|", r"\|").replace("*", r"\*")


def table(subject, rows):
    lines = [f"| {subject} | Type | Description |", "|---|---|---|", *(f"| {' | '.join(row)} |" for row in rows)]
    return "\n".join(lines) if rows else ""
