# The Pythons that a version may run on, as far as its deployer's side knows (decision 120).
#
# Why: they are a comment in its requirements.txt, because the content of that alone names an
#      environment.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.models.known.pythons import RANGE, SUPPORTED, allows
from idunno.models.requirements import NAME, directives, with_directives

CHOICE_SINCE: Final = 12
"""The state machine version from which all workers obey it."""
WHY_CHARACTERS_MAX: Final = 200
_PREFIX: Final = "# idunno python: "


class PythonChoice(msgspec.Struct, frozen=True, omit_defaults=True):
    """The default allows all."""

    allowed: tuple[str, ...] = SUPPORTED
    why: str = ""  # a clause that follows "because"

    @classmethod
    def given(cls, python: str) -> PythonChoice:
        """That of `--python`. Raises InvalidArgument."""
        if not (match := re.fullmatch(r"([23]\.[0-9]{1,2})(\.[0-9]{1,2})?", python)):
            raise InvalidArgument(f"--python takes a version such as 3.12, not {python[:40]!r}")
        if match[1] not in SUPPORTED:
            raise InvalidArgument(f"the sandbox has Python {RANGE}: for {python}, deploy an app with `--container`")
        return cls((match[1],), "`--python` names it")

    @classmethod
    def of_object(cls, python: str) -> PythonChoice:
        return cls((python,), "the object was made with it") if python in SUPPORTED else cls()

    @classmethod
    def declared(cls, by_file: Mapping[str, str]) -> PythonChoice:
        """What all files allow. One that contradicts those before it does not count."""
        choice = cls()
        for file, wanted in by_file.items():
            allowed = tuple(one for one in choice.allowed if allows(wanted, one))
            if allowed and allowed != choice.allowed:
                choice = cls(allowed, f"{file} declares {wanted}")
        return choice

    def written_into(self, content: bytes) -> bytes:
        """A requirements.txt with this choice in place of its own. Raises InvalidArgument."""
        return with_directives(content, _PREFIX, [] if self == ANY_PYTHON else [msgspec.json.encode(self).decode()])


ANY_PYTHON: Final = PythonChoice()


def read_choice(content: bytes) -> PythonChoice:
    """From a requirements.txt. Raises InvalidArgument."""
    line = f"the line `{_PREFIX}...` of {NAME}"
    try:
        found = msgspec.json.decode(next(directives(content, _PREFIX), "{}"), type=PythonChoice)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(f"{line} is damaged ({error}): delete it") from None
    if not (allowed := tuple(one for one in SUPPORTED if one in found.allowed)):
        raise InvalidArgument(f"{line} names no Python from {RANGE}: delete it")
    return PythonChoice(allowed, one_line(found.why, characters_max=WHY_CHARACTERS_MAX))
