"""Finds where a project lists the host names that its app accepts, and says how to add some."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from idunno.planner.needs.code import Code, dotted
from idunno.planner.needs.values import argument_of

_SETTING: Final = re.compile(r"(?i)(allowed|trusted)_hosts")
_READS_VARIABLE: Final = re.compile(r"(.*\.)?(getenv|environ(\.get)?|env(\.\w+)?|config)")
"""The calls and mappings of os, django-environ, environs and python-decouple."""
type _Variable = tuple[str, ast.expr | None, str]
"""Its name, its default, and the separator of its hosts; "": the value is JSON."""


def how_to_allow(
    hosts: Sequence[str], model: str, code: Code | None, variables: Mapping[str, str], secrets: Collection[str]
) -> str:
    """The end of a warning; "" if nothing more is known. The hosts that it accepts now stay.
    `code`: None for an image without its project."""
    places, read = [], list[_Variable]()
    for file, tree in code.trees.items() if code else ():
        for name, value in _named_values(tree):
            if _SETTING.fullmatch(name):
                places.append(f"{file} line {value.lineno}")
                read += _variables_in(value, tree)
    if not places:
        read = [(name, None, ",") for name in (*variables, *secrets) if _SETTING.search(name)]
    for name, default, separator in read[:1]:
        if name in secrets:
            return f", which comes from the secret {name}"
        with suppress(ValueError, TypeError):  # its present value is not known, so another could drop a host
            present = variables[name] if name in variables else ast.literal_eval(default or "None")
            if isinstance(present, str):
                present = present.split(separator) if separator else json.loads(present)
            wanted = [*dict.fromkeys([*(str(one).strip() for one in present if one), *hosts])]
            setting = f"{name}={separator.join(wanted) if separator else json.dumps(wanted)}"
            return f", with `idunno config {model} --env {shlex.quote(setting)}`"
    return f", in {' or '.join(dict.fromkeys(places))}, and deploy again" if places else ""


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


def _variables_in(value: ast.expr, tree: ast.Module) -> Iterator[_Variable]:
    """They may pass through one other name of the module."""
    names = {node.id for node in ast.walk(value) if isinstance(node, ast.Name)}
    sources = [value, *(one for name, one in _named_values(tree) if name in names)]
    nodes = [node for source in sources for node in ast.walk(source)]
    for node in nodes:
        match node:
            case ast.Call(reader, [ast.Constant(str(name)), *_]) | ast.Subscript(reader, ast.Constant(str(name))):
                is_variable = _READS_VARIABLE.fullmatch(dotted(reader)) and name.isupper()
                if is_variable and (separator := _separator_in(nodes)) is not None:
                    yield name, argument_of(node, 1, "default") if isinstance(node, ast.Call) else None, separator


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
