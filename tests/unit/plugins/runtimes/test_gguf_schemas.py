"""Patterns and ignored keywords of JSON schemas. test_gguf.py has them on the real engine."""

from __future__ import annotations

import copy
import itertools
import json
import re

import pytest

from idunno.models.openai import ApiError
from idunno.plugins.runtimes.gguf.patterns import rewrite
from idunno.plugins.runtimes.gguf.schemas import for_response, ignored_in_tool

TEXTS = ["".join(one) for size in range(4) for one in itertools.product('ab1 -"\\\né', repeat=size)]
CODE = {"type": "string", "pattern": r"^\d+$"}


@pytest.mark.parametrize(
    "pattern",
    [
        *(r"^\d{1,2}-?\w$", r"^[\w\s-]+$", r"^\D\W?\S*$", r"^[^\d\s]{2,}$", r"^.{,2}$", r'^[^a]"$', r"^a\\\n?$"),
        *(r"^a|b$", r"^a$|^1b$", r"(^a$)|(^b)", r"^(?:a|)(?P<x>b|1)+?$", r"\d", r"^\u00e9", r"b\Z", "^$", "^a{0}b$"),
    ],
)
@pytest.mark.sampled
def test_a_rewritten_pattern_matches_the_json_of_the_same_strings(pattern):
    given, rewritten = re.compile(pattern.replace("$", r"\Z"), re.ASCII), re.compile(rewrite(pattern))
    found = [text for text in TEXTS if rewritten.fullmatch(json.dumps(text, ensure_ascii=False)[1:-1])]
    assert found == list(filter(given.search, TEXTS))
    assert not any(rewritten.fullmatch(text) for text in ('a"', "a\\", "a\n"))  # no JSON string has these


@pytest.mark.parametrize(
    "pattern",
    [
        r"^(?=a)a$",
        r"^(?!b).$",
        r"^(a)\1$",
        r"\ba",
        r"a^b",
        r"^\p{L}$",
        "(?i)a",
        "(a*)*",
        "(a{99}){99}",
        "(",
        "[[:alpha:]]",
    ],
)
def test_any_other_pattern_is_refused_by_name(pattern):
    with pytest.raises(ApiError, match=re.escape(pattern)):
        for_response({"properties": {"a": {"items": {"pattern": pattern}}}})


@pytest.mark.parametrize(
    "schema",
    [
        {"properties": {"pattern": CODE}},
        {"type": "array", "prefixItems": [{"type": "null"}, CODE]},
        {"additionalProperties": {"anyOf": [CODE, {"type": "null"}]}},
        {"properties": {"a": {"$ref": "#/$defs/c"}, "b": {"allOf": [{"$ref": "#/$defs/c"}]}}, "$defs": {"c": CODE}},
        {"allOf": [{"properties": {"a": CODE}}, {"properties": {"b": {"$ref": "#/allOf/1"}}}]},
        CODE | {"type": ["string", "null"]},
    ],
)
def test_a_pattern_is_rewritten_once_wherever_it_is(schema):
    before = copy.deepcopy(schema)
    found, ignored = for_response(schema)
    assert (json.dumps(found).count(json.dumps(rewrite(CODE["pattern"]))), ignored, schema) == (1, [], before)


@pytest.mark.parametrize("schema", [CODE | {"anyOf": [{"type": "string"}]}, {"allOf": [CODE, {"minLength": 2}]}])
def test_a_pattern_that_llama_cpp_would_not_look_at_is_refused(schema):
    with pytest.raises(ApiError, match="no effect"):
        for_response(schema)


@pytest.mark.parametrize(
    ("schema", "ignored"),
    [
        ({"type": "array", "uniqueItems": True, "items": {"type": "number", "minimum": 0}}, ["uniqueItems", "minimum"]),
        ({"type": "integer", "minimum": 0, "exclusiveMaximum": 9, "multipleOf": 2}, ["multipleOf"]),
        (CODE | {"maxLength": 3}, ["maxLength"]),
        ({"type": "string", "format": "email", "maxLength": 9}, ["format"]),
        (
            {"type": "object", "required": ["a"], "patternProperties": {"(?=a)": {"type": "null"}}},
            ["required", "patternProperties"],
        ),
        ({"type": "array", "uniqueItems": False, "minItems": 1, "title": "x", "default": {"not": 1}}, []),
        (
            {"properties": {"not": {"const": {"pattern": "("}}}, "required": ["not"], "$defs": {"x": {"pattern": "("}}},
            [],
        ),
    ],
)
def test_the_keywords_that_llama_cpp_ignores_are_found(schema, ignored):
    assert for_response(schema)[1] == ignored


def test_no_pattern_of_a_tool_is_refused():
    assert ignored_in_tool({"properties": {"a": {"type": "string", "pattern": "(?=a)"}}}) == ["pattern"]
