"""Compose's interpolation, and values that know where their parts come from."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument

VALUE_CHARS_MAX: Final = 128 * 1024
"""Linux passes no longer argument or variable to a program."""
NESTING_MAX: Final = 20
_REFERENCE: Final = re.compile(r"\$(?:(?P<escaped>\$)|(?P<name>[A-Za-z_][A-Za-z0-9_]*)|\{)")
_BRACED: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?:(:?[-+?])(.*))?")


class Unreadable(InvalidArgument):
    """A Compose project is invalid, or exceeds a limit. The message quotes no private value."""


class InvalidYaml(Unreadable):
    """No program can use the file."""


class Origin(Enum):
    """Where a variable gets its value."""

    OPTION = auto()  # `--env` or a setting
    GIVEN_FILE = auto()  # `--env-file`
    PROJECT_FILE = auto()  # such as .env
    SHELL = auto()
    RUN_TIME = auto()  # only the running app has it, as with a secret
    UNSET = auto()
    REQUIRED = auto()  # unset, although `${NAME:?}` demands it


PRIVATE: Final = (Origin.GIVEN_FILE, Origin.PROJECT_FILE, Origin.SHELL)


class Use(NamedTuple):
    """A variable that a value depends on."""

    name: str
    origin: Origin


@dataclass(frozen=True, slots=True)
class Value:
    """A scalar after interpolation. Only `shown` and `written` may be printed or stored."""

    text: str = field(repr=False)
    shown: str  # with `${NAME}` for each part from an env file or the shell
    written: str
    uses: frozenset[Use] = frozenset()

    @classmethod
    def literal(cls, text: str) -> Value:
        return cls(text, text, text)

    @classmethod
    def of_variable(cls, name: str, text: str, origin: Origin, uses: Iterable[Use] = ()) -> Value:
        shown = reference(name) if text and origin in PRIVATE else text
        return cls(text, shown, reference(name), frozenset({Use(name, origin), *uses}))

    @property
    def is_private(self) -> bool:
        return self.text != self.shown

    def uses_of(self, *origins: Origin) -> list[Use]:
        return [use for use in self.uses if use.origin in origins]

    def names(self, *origins: Origin) -> list[str]:
        """Its variables with one of these origins."""
        return sorted({use.name for use in self.uses_of(*origins)})


EMPTY: Final = Value.literal("")


def reference(name: str) -> str:
    return f"${{{name}}}"


def names_used_by(values: Iterable[Value]) -> set[str]:
    names: set[str] = set()
    for value in values:
        written = re.findall(r"\$\{?(\w+)", value.written.replace("$$", ""))  # also one that repeats its default
        names.update(written, value.names(*PRIVATE))
    return names


def concatenated(parts: list[Value]) -> Value:
    """Raises Unreadable."""
    if sum(len(part.text) for part in parts) > VALUE_CHARS_MAX:
        raise Unreadable(f"a value has more than {VALUE_CHARS_MAX:,} characters")
    return Value(
        "".join(part.text for part in parts),
        "".join(part.shown for part in parts),
        "".join(part.written for part in parts),
        frozenset(use for part in parts for use in part.uses),
    )


def interpolate(written: str, variables: Mapping[str, Value], depth: int = 0) -> Value:
    """Replace `$NAME`, `${NAME...}` and `$$`, in one pass. Raises Unreadable."""
    if depth > NESTING_MAX:
        raise Unreadable(f"variables are nested more than {NESTING_MAX} deep")
    if "\0" in written:
        raise Unreadable("a value has a NUL character")
    parts, position = [], 0
    while found := _REFERENCE.search(written, position):
        parts.append(Value.literal(written[position : found.start()]))
        position = found.end()
        if found["escaped"]:
            parts.append(Value.literal("$"))
        elif found["name"]:
            parts.append(lookup(found["name"], variables))
        else:
            end = _closing_brace(written, position)
            parts.append(_braced(written[position:end], variables, depth))
            position = end + 1
    parts.append(Value.literal(written[position:]))
    return replace(concatenated(parts), written=written)


def lookup(name: str, variables: Mapping[str, Value]) -> Value:
    return variables.get(name) or Value.of_variable(name, "", Origin.UNSET)


def _closing_brace(text: str, start: int) -> int:
    unclosed = 1
    for brace in re.compile(r"[{}]").finditer(text, start):
        unclosed += 1 if brace[0] == "{" else -1
        if not unclosed:
            return brace.start()
    raise Unreadable("a `${` is not closed: write `$$` for a literal `$`")


def _braced(expression: str, variables: Mapping[str, Value], depth: int) -> Value:
    if not (found := _BRACED.fullmatch(expression)):
        raise Unreadable("a `${...}` has a form that Compose does not know: write `$$` for a literal `$`")
    name, operator, operand = found.groups()
    value = lookup(name, variables)
    if not operator:
        return value
    is_set = bool(value.text) if operator.startswith(":") else name in variables
    if operator.endswith("?"):
        return value if is_set else Value.of_variable(name, "", Origin.REQUIRED)
    other = interpolate(operand, variables, depth + 1)
    if operator.endswith("+"):
        return other if is_set else EMPTY
    repeats_default = value.text == other.text and not other.uses  # so it tells nothing new
    return value if is_set and not repeats_default else other
