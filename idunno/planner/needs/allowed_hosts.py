"""Finds where a project lists the host names that its app accepts, and says how to add some."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from idunno.planner.needs.code import Code, dotted

_SETTING: Final = re.compile(r"(?i)(allowed|trusted)_hosts")
_READS_VARIABLE: Final = re.compile(r"(.*\.)?(getenv|environ(\.get)?|env(\.\w+)?|config)")
"""The calls and mappings of os, django-environ, environs and python-decouple."""


class _Variable(NamedTuple):
    name: str
    default: object  # as the code has it
    separator: str  # "": the value is JSON


def how_to_allow(
    hosts: Sequence[str], model: str, code: Code | None, variables: Mapping[str, str], secrets: Collection[str]
) -> str:
    """The end of a warning; "" if nothing more is known. The hosts that it accepts now stay.
    `code`: None for an image without its project."""
    places = list(_settings(code)) if code is not None else []
    read = [variable for _, value, tree in places if (variable := _variable_in(value, tree))]
    if not places:
        read = [_Variable(name, "", ",") for name in (*variables, *secrets) if _SETTING.search(name)]
    if not read:
        return f", in {' or '.join(dict.fromkeys(place for place, _, _ in places))}, and deploy again" if places else ""
    name, default, separator = read[0]
    if name in secrets:
        return f", which comes from the secret {name}"
    value = [*dict.fromkeys([*_entries(variables.get(name, default), separator), *hosts])]
    setting = f"{name}={separator.join(value) if separator else json.dumps(value)}"
    return f", with `idunno config {model} --env {shlex.quote(setting)}`"


def _settings(code: Code) -> Iterator[tuple[str, ast.expr, ast.Module]]:
    """Each value of the setting, with its place and module."""
    for file, tree in code.trees.items():
        for name, value in _named_values(tree):
            if _SETTING.fullmatch(name):
                yield f"{file} line {value.lineno}", value, tree


def _named_values(tree: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    for node in ast.walk(tree):
        match node:
            case ast.Assign([target, *_], value) | ast.AugAssign(target, _, value) | ast.AnnAssign(target, _, value):
                if value is not None:
                    yield _name_of(target), value
            case ast.keyword(str(name), value):
                yield name, value
            case ast.Dict(keys, values):
                yield from ((_name_of(key), one) for key, one in zip(keys, values, strict=True) if key is not None)
            case ast.Call(ast.Attribute(target, "append" | "extend"), [value]):
                yield _name_of(target), value


def _name_of(node: ast.expr) -> str:
    match node:
        case ast.Subscript(_, ast.Constant(str(name))) | ast.Constant(str(name)):
            return name
    return dotted(node).rpartition(".")[2]


def _variable_in(value: ast.expr, tree: ast.Module) -> _Variable | None:
    """It may pass through one other name of the module."""
    names = {node.id for node in ast.walk(value) if isinstance(node, ast.Name)}
    sources = [value, *(one for name, one in _named_values(tree) if name in names)]
    nodes = [node for source in sources for node in ast.walk(source)]
    for node in nodes:
        match node:
            case ast.Call(reader, [ast.Constant(str(name)), *rest], keywords):
                defaults = [*rest, *(one.value for one in keywords if one.arg == "default")]
            case ast.Subscript(reader, ast.Constant(str(name))):
                defaults = []
            case _:
                continue
        if _READS_VARIABLE.fullmatch(dotted(reader)) and name.isupper():
            separator = _separator_in(nodes)
            return None if separator is None else _Variable(name, _literal(defaults), separator)
    return None


def _separator_in(nodes: Sequence[ast.AST]) -> str | None:
    """None: the variable is a single host, which another would replace."""
    for node in nodes:
        match node:
            case ast.Call(ast.Attribute(_, "split"), [ast.Constant(str(separator)), *_]):
                return separator
            case ast.Call(ast.Attribute(_, "split"), []):
                return " "
            case ast.Call(ast.Attribute(_, "loads" | "json")):
                return ""
    return None if isinstance(nodes[0], ast.List | ast.Tuple) else ","


def _literal(nodes: Sequence[ast.expr]) -> object:
    with suppress(ValueError, TypeError, IndexError):  # it has no default, or computes one
        return ast.literal_eval(nodes[0])
    return ""


def _entries(value: object, separator: str) -> list[str]:
    if isinstance(value, str) and separator:
        value = value.split(separator)
    elif isinstance(value, str):
        with suppress(ValueError):  # it is empty
            value = json.loads(value)
    return [str(one).strip() for one in value if one] if isinstance(value, list | tuple) else []
