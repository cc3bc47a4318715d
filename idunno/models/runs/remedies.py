# Which of a deploy's warnings and errors a container would end.
#
# Why: they are told apart by their text, because workers, also those of earlier releases, send only
#      that. Tests produce each of them.
from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

OWN_SERVER: Final = "its own server"
PYTHON: Final = "its own Python"
NEWER_PYTHON: Final = "a newer Python"
VARIABLES: Final = "its variables"
COMMANDS: Final = "its own commands"
PROGRAMS: Final = "child processes"
_SIGNS: Final = {
    OWN_SERVER: r"cannot be served as it is: (?!its web app \S+ is not valid)|(no|not a) model of a known kind"
    r"|has \d+ models|has no web app|is a BentoML project|starts its own server|has no run call that idunno knows",
    PYTHON: r"the project declares Python| is for Python .*, but the worker has| saved with \S+ \S+, but",
    NEWER_PYTHON: r"is not valid Python|SyntaxError",
    "system packages": r"system packages are not installed|the image \S+ is not used"
    r"|lib(GL|glib|gthread|gomp|sndfile)\S*: cannot open shared object",
    "packages from any source": r"has no wheel that works on|only wheels for Python|which workers do not use"
    r"|workers use their own (pip|index)|a path or URL is not supported|pip lacks the project's index"
    r"|pdm\.lock is not read|: it installs \S+, which idunno does not",
    VARIABLES: r"the variable \S+ is not set: if the app needs it, add --env|: \w+=\S* is not applied$",
    COMMANDS: r"` is not run$|` is not applied($|, so it has one|: put it|, because idunno finds no start)"
    r"|it seems to start the app|idunno needs real threads|reloader does not run",
    PROGRAMS: r"the sandbox refused (to start the program|the program|a child process)",
}


class Lack(NamedTuple):
    """What a project lacks in the sandbox."""

    what: str
    source: str
    """The line's beginning, which for a difference is its file."""


def lacks_in(messages: Iterable[str]) -> list[Lack]:
    lines = [line.removeprefix("warning: ") for message in messages for line in message.splitlines()]
    return [
        Lack(what, line.partition(": ")[0]) for what, sign in _SIGNS.items() for line in lines if re.search(sign, line)
    ]
