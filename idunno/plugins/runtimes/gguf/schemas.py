"""Finds what llama.cpp would drop from a JSON schema without a word.

At each place of a schema it follows one group of keywords, and ignores the others. `_applied`
mirrors that choice (its common/json-schema.cpp), so check it with each new release of the engine.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec

from idunno.plugins.runtimes.gguf.patterns import UnsupportedPattern, rewrite
from idunno.plugins.runtimes.interface.endpoints import ApiError, request_fields

Schema: TypeAlias = dict[str, Any]

_BOUNDS: Final = ("minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum")
_OF_TYPE: Final = {
    "string": ("pattern", "format", "minLength", "maxLength"),
    "integer": (*_BOUNDS, "multipleOf"),
    "number": (*_BOUNDS, "multipleOf"),
    "array": ("items", "prefixItems", "minItems", "maxItems", "uniqueItems", "contains", "unevaluatedItems"),
    "object": (
        *("properties", "required", "additionalProperties", "patternProperties", "propertyNames"),
        *("minProperties", "maxProperties", "dependencies", "dependentRequired", "dependentSchemas"),
    ),
}
"""The keywords that constrain the values of each type."""
_OF_ANY_TYPE: Final = ("const", "enum", "allOf", "anyOf", "oneOf", "not", "if")
_DEFAULTS: Final = {
    **dict.fromkeys(("minLength", "minItems", "minProperties"), (0,)),
    **dict.fromkeys(("items", "additionalProperties", "unevaluatedItems"), (True,)),
    "uniqueItems": (False,),
}
_FORMATS: Final = ("date", "time", "date-time", "uuid", *(f"uuid{version}" for version in range(1, 6)))


def for_response(given: Schema) -> tuple[Schema, list[str]]:
    """A copy with patterns that llama.cpp applies, and the keywords that it ignores. Raises
    ApiError for a pattern that cannot be applied."""
    schema, ignored = _copy(given), list[str]()
    for place, applied in _places(schema):
        ignored += _ignored(place, applied)
        if not isinstance(pattern := place.get("pattern"), str) or applied & {"const", "enum"}:
            continue
        try:
            if "pattern" in applied:
                place["pattern"] = rewrite(pattern)
            elif "pattern" in _ignored(place, applied):
                raise UnsupportedPattern("no effect beside $ref, anyOf or oneOf, or within allOf")
        except UnsupportedPattern as error:
            raise ApiError(
                f"the pattern {pattern[:200]} cannot be applied, because it has {error}: simplify or omit it",
                param="response_format",
            ) from error
    return schema, ignored


def ignored_in_tool(parameters: Schema) -> list[str]:
    """The model reads a tool's schema, so its patterns are not rewritten. Whether llama.cpp applies
    them depends on the chat template."""
    return [name for place, applied in _places(_copy(parameters)) for name in _ignored(place, applied - {"pattern"})]


def _copy(schema: Schema) -> Schema:
    return msgspec.json.decode(msgspec.json.encode(schema), type=dict[str, Any])


def _places(root: Schema) -> Iterator[tuple[Schema, set[str]]]:
    """Each schema that llama.cpp reaches from the root, once, with the keywords that it applies."""
    waiting: list[tuple[Any, bool]] = [(root, False)]
    seen = set[tuple[int, bool]]()
    while waiting:
        place, is_merged = waiting.pop()
        if not isinstance(place, dict) or (id(place), is_merged) in seen:  # llama.cpp refuses what is no schema
            continue
        seen.add((id(place), is_merged))
        _unwrap(place)
        applied = _applied(place) & place.keys()
        if is_merged:  # of the parts of an allOf, llama.cpp takes only these
            applied &= {"$ref", "anyOf", "properties", "required", "enum"}
        for name in applied:
            waiting += [
                (one, name == "allOf" or (is_merged and name != "properties")) for one in _below(root, place, name)
            ]
        yield place, applied


def _unwrap(place: Schema) -> None:
    """Pydantic 1 wraps a reference in an allOf, of which llama.cpp would make an object."""
    match place.get("allOf"):
        case [dict(only)] if not only.keys() & place.keys():
            del place["allOf"]
            place |= only


def _below(root: Schema, place: Schema, name: str) -> list[Any]:
    value = place[name]
    if name == "$ref" and isinstance(value, str):
        target: Any = root
        with suppress(LookupError, TypeError, ValueError):  # llama.cpp refuses it
            for key in value.split("/")[1:]:
                target = target[int(key) if isinstance(target, list) else key]
            return [target]
    if name == "properties" and isinstance(value, dict):
        return list(value.values())
    if name in ("allOf", "anyOf", "oneOf", "items", "prefixItems", "additionalProperties"):
        return value if isinstance(value, list) else [value]
    return []


def _applied(place: Schema) -> set[str]:
    for name in ("$ref", "oneOf", "anyOf", "const", "enum"):
        if name in place:
            return {name}
    return {name for type_ in _types(place) or [""] for name in _applied_to(type_, place)}


def _applied_to(type_: str, place: Schema) -> tuple[str, ...]:
    """`type_`: "" if the schema names none."""
    has_properties = "properties" in place or place.get("additionalProperties", True) is not True
    if "allOf" in place and (type_ == "string" or (type_ in ("", "object") and not has_properties)):
        return ("allOf",)
    if type_ == "object" or (not type_ and has_properties):
        match place:
            case {"required": list(required), "properties": dict(properties)}:
                are_listed = all(str(name) in properties for name in required)
            case _:
                are_listed = False
        return "properties", "additionalProperties", *["required"] * are_listed
    if type_ == "array" or (not type_ and ("items" in place or "prefixItems" in place)):
        items = "items" if "items" in place else "prefixItems"
        if not isinstance(place.get(items), list):
            return items, "minItems", "maxItems"
        return items, *(name for name in ("minItems", "maxItems") if place.get(name) == len(place[items]))
    if type_ == "integer":
        return tuple(name if name in place else f"exclusive{name.title()}" for name in ("minimum", "maximum"))
    if type_ not in ("", "string"):
        return ()
    if place.get("pattern"):
        return ("pattern",)
    return ("format",) if place.get("format") in _FORMATS else ("minLength", "maxLength")


def _ignored(place: Schema, applied: set[str]) -> list[str]:
    names = [*_OF_ANY_TYPE, *(name for type_ in _types(place) or _OF_TYPE for name in _OF_TYPE.get(type_, ()))]
    return request_fields.changed(place, {name: _DEFAULTS.get(name, ()) for name in names if name not in applied})


def _types(place: Schema) -> list[str]:
    given = place.get("type")
    return [one for one in (given if isinstance(given, list) else [given]) if isinstance(one, str)]
