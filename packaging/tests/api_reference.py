"""Lists the names in the REST API's OpenAPI document, so that tests notice when one of them changes."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

UPDATE_COMMAND = "UPDATE_API_REFERENCE=1 pytest packaging/tests -k api_reference"
#: The recorded result of `names`.
NAMES_FILE = Path(__file__).with_name("api_names.txt")
PREFIX = "/coracle/v1/namespaces/{namespace}/"
METHODS = ["get", "put", "post", "patch", "delete"]
HEADER = f"""\
# The operations of the REST API with their parameters, and its schemas with their fields or values.
# Clients depend on these names. After you add one, run: {UPDATE_COMMAND}
"""

type Json = dict[str, Any]


def operations(document: Json) -> Iterator[tuple[str, Json]]:
    """Yields each request as the reference writes it, such as `GET apps`, and its operation."""
    for path, item in document["paths"].items():
        for method in METHODS:
            if method in item:
                yield f"{method.upper()} {path.removeprefix(PREFIX)}", item[method]


def names(document: Json) -> str:
    members: dict[str, list[str]] = {}
    for request, operation in operations(document):
        parameters = operation.get("parameters", [])
        members[f"operation {operation['operationId']} {request}"] = [parameter["name"] for parameter in parameters]
    for name, schema in document["components"]["schemas"].items():
        members[f"schema {name}"] = [*schema.get("properties", {}), *schema.get("enum", [])]

    lines = [" ".join([f"{owner}:", *sorted(members[owner])]) for owner in sorted(members)]
    return HEADER + "\n".join(lines) + "\n"
