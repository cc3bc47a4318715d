# Parses a Compose file into dicts, lists, strings and None.
#
# PyYAML's own loaders follow YAML 1.1, in which `no` is false and `22:22` is a number, and they put
# no bound on aliases. So only its parser is used.
from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

import yaml

from idunno.planner.compose.values import InvalidYaml, Unreadable

NODES_MAX: Final = 100_000
DEPTH_MAX: Final = 50
_INTEGER: Final = re.compile(r"[-+]?(0[xX][0-9a-fA-F]{1,16}|0[oO][0-7]{1,21}|0[bB][01]{1,63}|[1-9][0-9]{0,18})")
_OCTAL: Final = re.compile(r"[-+]?0[0-7]{1,21}")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]{1,99}(\.[0-9]*)?)([eE][-+]?[0-9]{1,2})?")


@dataclass(frozen=True, slots=True)
class Replacing:
    """A node with `!override`, or with `!reset` if its content is None."""

    content: Any


def documents_in(file: str, text: str) -> list[Any]:
    """An alias shares its anchor's node, so a walk of these needs a bound. Raises Unreadable."""
    events = yaml.parse(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
    builder = _Builder(file, events)
    try:
        return [builder.node(next(events), 0) for event in events if isinstance(event, yaml.DocumentStartEvent)]
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise InvalidYaml(f"line {line} of {file}: {error.problem}") from None
    except yaml.YAMLError:
        raise InvalidYaml(f"{file} has control characters") from None


class _Builder:
    """Makes nodes of the parser's events."""

    def __init__(self, file: str, events: Iterator[Any]) -> None:
        self._file, self._events = file, events
        self._anchors: dict[str, Any] = {}
        self._nodes = 0

    def node(self, event: Any, depth: int) -> Any:
        self._count(event, 1)
        if depth > DEPTH_MAX:
            raise self._error(event, f"it is nested more than {DEPTH_MAX} deep")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise self._error(event, "an alias has no complete anchor before it")
            return self._anchors[event.anchor]
        node = self._content(event, depth)
        if event.tag in ("!reset", "!override"):
            node = Replacing(node if event.tag == "!override" else None)
        if event.anchor:
            self._anchors[event.anchor] = node
        return node

    def _content(self, event: Any, depth: int) -> Any:
        if isinstance(event, yaml.MappingStartEvent):
            return self._mapping(depth + 1)
        if isinstance(event, yaml.SequenceStartEvent):
            return [self.node(item, depth + 1) for item in self._children()]
        return event.value if event.style or event.tag else _plain_scalar(event.value)

    def _children(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _mapping(self, depth: int) -> dict[str, Any]:
        own: dict[str, Any] = {}
        inherited: dict[str, Any] = {}
        for event in self._children():
            key, value = self.node(event, depth), self.node(next(self._events), depth)
            if not isinstance(key, str):
                raise self._error(event, "a key is not a string")
            if key != "<<":
                own[key] = value
                continue
            for base in reversed(value) if isinstance(value, list) else [value]:
                if not isinstance(base, dict):
                    raise self._error(event, "`<<` takes only mappings")
                self._count(event, len(base))
                inherited |= base
        return inherited | own

    def _count(self, event: Any, nodes: int) -> None:
        self._nodes += nodes
        if self._nodes > NODES_MAX:
            raise self._error(event, f"it has more than {NODES_MAX:,} values")

    def _error(self, event: Any, problem: str) -> Unreadable:
        return Unreadable(f"line {event.start_mark.line + 1} of {self._file}: {problem}")


def _plain_scalar(text: str) -> str | None:
    """An unquoted scalar, as Compose passes it to a program: `3.10` becomes 3.1."""
    if text in ("", "~", "null", "Null", "NULL"):
        return None
    if text in ("True", "TRUE", "False", "FALSE"):
        return text.lower()
    number = text[0] + text[1:].replace("_", "")
    if _OCTAL.fullmatch(number):
        return str(int(number, 8))
    if _INTEGER.fullmatch(number):
        return str(int(number, 0))
    return _as_go_prints(float(number)) if _FLOAT.fullmatch(number) else text


def _as_go_prints(number: float) -> str:
    shortest = Decimal(repr(number)).normalize()
    exponent = shortest.adjusted()
    return f"{shortest:f}" if -4 <= exponent < 6 else f"{shortest.scaleb(-exponent):f}e{exponent:+03}"
