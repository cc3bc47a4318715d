"""What an app's OpenAPI document says about the rows of a route."""

from __future__ import annotations

from functools import reduce
from typing import Any, Final

from idunno.models.signature import JSON, TEXT, Column

TYPES: Final = {
    "string": TEXT,
    "integer": "int64",
    "number": "float64",
    "boolean": "bool",
    "array": JSON,
    "object": JSON,
}
DEPTH_MAX: Final = 16
"""References may form a cycle."""


def post_routes(document: Any) -> dict[str, Any]:
    """The POST operations, by path."""
    return {path: methods["post"] for path, methods in document.get("paths", {}).items() if "post" in methods}


def why_no_rows(operation: Any) -> str:
    """Why the operation does not read a row from a JSON body; "" if it may."""
    content = operation.get("requestBody", {}).get("content", {})
    if content and not any("json" in name for name in content):
        return f"takes {next(iter(content))}"
    in_query = any(one.get("in") == "query" for one in operation.get("parameters", ()))
    return "declares query parameters and no body" if in_query and not content else ""


def fields(document: Any, operation: Any) -> dict[str, Any]:
    """The schema of each field of the operation's body."""
    body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
    return properties(document, body)


def properties(document: Any, schema: Any) -> dict[str, Any]:
    """The schema of each field of an object. `document` may also be a pydantic class's schema."""
    return {name: _plain(document, one) for name, one in _plain(document, schema).get("properties", {}).items()}


def columns(schemas: dict[str, Any]) -> list[Column]:
    """The fields that have one type."""
    typed = {name: one for name, one in schemas.items() if str(one.get("type")) in TYPES}
    return [Column(name, TYPES[one["type"]], nullable=one["nullable"]) for name, one in typed.items()]


def unions(schemas: dict[str, Any]) -> list[Column]:
    """The fields that have several types, or any. A column's type is TEXT if the field takes no
    numbers, JSON if it takes no text, and else ""."""
    found = []
    for name, schema in schemas.items():
        if str(schema.get("type")) in TYPES:
            continue
        types = _types(schema)
        if None in types or ("string" in types and types & {"integer", "number", "boolean"}):
            kind = ""
        else:
            kind = TEXT if "string" in types else JSON
        takes_anything = schema.keys().isdisjoint(("type", "anyOf", "oneOf", "enum"))
        found.append(Column(name, kind, nullable=schema["nullable"] or "null" in types or takes_anything))
    return found


def _types(schema: Any) -> set[str | None]:
    """The types that a schema allows. None stands for a choice that names none."""
    found: set[str | None] = set()
    for choice in schema.get("anyOf") or schema.get("oneOf") or [schema]:
        named = choice.get("type")
        found.update(named if isinstance(named, list) else [named])
    return found


def samples(schemas: dict[str, Any]) -> dict[str, Any]:
    """A valid value of each field that lists some."""
    return {name: one["enum"][0] for name, one in schemas.items() if one.get("enum")}


def _plain(document: Any, schema: Any) -> Any:
    """The schema behind references and `Optional`, which becomes the key `nullable`."""
    nullable = bool(schema.get("nullable")) or {"type": "null"} in schema.get("anyOf", ())
    for _ in range(DEPTH_MAX):
        choices = [one for one in schema.get("anyOf") or schema.get("allOf") or () if one.get("type") != "null"]
        if len(choices) == 1:
            schema = choices[0]
        elif "$ref" in schema:
            schema = reduce(lambda part, key: part.get(key, {}), schema["$ref"].split("/")[1:], document)
    return schema | {"nullable": nullable}
