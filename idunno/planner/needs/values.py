"""The strings that reach an app's code from variables, configuration files and select boxes."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final

from idunno.models.kinds.code_paths import UNKNOWN, CodePaths
from idunno.planner.needs.config_files import Entry

CHOICES: Final = {"Dropdown": 0, "Radio": 0, "selectbox": 1, "radio": 1, "select_slider": 1}
"""The widgets of Gradio and Streamlit, each with the position of its choices."""
_EVENTS: Final = ("Interface", "click", "change", "submit", "upload", "then")
"""These take a function, and the widgets whose values Gradio passes to it."""


class AppValues(CodePaths):
    """`variables`: those that the deployer has set. They replace the defaults in the code."""

    def __init__(self, modules: Mapping[str, ast.Module], variables: Mapping[str, str], entries: Sequence[Entry]):
        self._variables, self._entries = variables, entries
        self._fields: dict[str, str] = {}
        super().__init__(modules)

    def _is_entry_point(self, function: str) -> bool:
        """An app may have a `load` that it calls itself."""
        return super()._is_entry_point(function) and function not in self._called_directly

    @cached_property
    def _called_directly(self) -> set[str]:
        return {call.func.id for call in self._calls if isinstance(call.func, ast.Name)}

    def _record(self, node: ast.AST) -> None:
        super()._record(node)
        match node:
            case ast.ClassDef() if any("BaseSettings" in _keys(one) for one in node.bases):
                names = [ast.unparse(one.target) for one in node.body if isinstance(one, ast.AnnAssign)]
                self._fields |= {name: text for name in names if (text := self._variables.get(name.upper()))}
            case ast.Call(ast.Attribute(attr="add_argument"), [*_, ast.Constant(str(flag))]):
                if default := argument_of(node, None, "default"):
                    self._assign(ast.Name(flag.lstrip("-").replace("-", "_")), default)
            case ast.Call(ast.Attribute(attr=event)) if event in _EVENTS:
                function, inputs = argument_of(node, 0, "fn"), argument_of(node, 1, "inputs")
                if function and inputs:
                    widgets = inputs.elts if isinstance(inputs, ast.List) else [inputs]
                    # A string there names a kind of widget.
                    given = [ast.Constant(None) if isinstance(one, ast.Constant) else one for one in widgets]
                    self._record_arguments(ast.Call(function, given, []))

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        match node:
            case ast.Call(ast.Attribute(attr=widget)) if widget in CHOICES:
                return self._union(filter(None, [argument_of(node, CHOICES[widget], "choices", "options")]))
            case ast.Attribute(attr=field) if field in self._fields:
                return [self._fields[field]]
        keys = _keys(node)
        if keys[-2:-1] in (("environ",), ("getenv",)):
            return [self._variables[keys[-1]]] if keys[-1] in self._variables else super()._evaluate(node)
        in_code = list(super()._evaluate(node))
        if isinstance(node, ast.Name | ast.Attribute) and set(in_code) - {UNKNOWN}:
            return in_code
        return self._configured(keys[1:]) or in_code

    def _configured(self, keys: tuple[str, ...]) -> list[str]:
        """The entries with the most of these keys at their end."""
        for count in range(len(keys), 0, -1):
            if values := [one.value for one in self._entries if one.keys[-count:] == keys[-count:]]:
                return values
        return []


def argument_of(call: ast.Call, position: int | None, *keywords: str) -> ast.expr | None:
    if position is not None and position < len(call.args):
        return call.args[position]
    return next((one.value for one in call.keywords if one.arg in keywords), None)


def name_in(node: ast.expr) -> str:
    """The last step of a look-up; "" for other expressions."""
    return _keys(node)[-1]


def _keys(node: ast.expr) -> tuple[str, ...]:
    """The steps of a look-up: `a.b["c"].get("d")` has a, b, c and d."""
    match node:
        case ast.Name(name):
            return (name,)
        case ast.Attribute(owner, key) | ast.Subscript(owner, ast.Constant(str(key))):
            return (*_keys(owner), key)
        case ast.Call(ast.Attribute(owner, "get"), [ast.Constant(str(key)), *_]):
            return (*_keys(owner), key)
        case ast.Call(ast.Attribute(attr="getenv") | ast.Name("getenv"), [ast.Constant(str(key)), *_]):
            return ("getenv", key)
    return ("",)
