# Which of a deploy's warnings and errors a container would end, and which options they ask for.
#
# Why: they are told apart by their text, because workers, also those of earlier releases, send only
#      that. Tests produce each of them.
from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from idunno.models.hosted.downloads import OFFLINE_VARIABLE, ONLINE
from idunno.models.hosted.link_advice import NEEDS_CONTAINER, TARGET, is_followed
from idunno.models.hosted.links import Link

OWN_SERVER: Final = "its own server"
PYTHON: Final = "its own Python"
NEWER_PYTHON: Final = "a newer Python"
VARIABLES: Final = "its variables"
COMMANDS: Final = "its own commands"
PROGRAMS: Final = "child processes"
WEBSOCKETS: Final = "WebSockets"
PORTS: Final = "its ports"
LINKS: Final = "links to other deployments"
IMPORTED: Final = "the packages that it imports"
OWN_IMAGE: Final = "the setup of its own Dockerfile"
IMPLIED: Final = "the packages that its code needs"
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
    "its own file system": r"only a container may write to a fixed path",
    PROGRAMS: r"the sandbox refused (to start the program|the program|a child process)|sandbox starts no programs",
    WEBSOCKETS: r"is not served: .*WebSocket",
    "its volume's path": r"only a container can (keep a path|have the absolute volume path)",
    LINKS: NEEDS_CONTAINER,
    IMPORTED: r"No module named '",
    IMPLIED: r"which its list of packages lacks$",
    OWN_IMAGE: r"\b(Import|ModuleNotFound|FileNotFound|Permission|OS|Lookup)Error\b|unable to open database file",
}
_VOLUME: Final = re.compile(r"--volume ('[^']*'|[\w@%+=./-]+)")
_LINK: Final = re.compile(rf"--link (?!{TARGET}:)([\w.-]+):([0-9]{{1,5}})` \({NEEDS_CONTAINER}")
_REFUSAL: Final = re.compile(r"\brefused\b.*--(fetch|network)|deploy (it )?with `--(fetch|network)")


class Lack(NamedTuple):
    """What a project lacks in the sandbox."""

    what: str
    line: str

    @property
    def source(self) -> str:
        """The line's beginning, which for a difference is its file."""
        return self.line.partition(": ")[0]


class Wanted(NamedTuple):
    """The options that messages ask for."""

    fetch: bool
    volumes: set[str]
    ports: set[int]
    secrets: set[str]
    variables: dict[str, str]


def lacks_in(messages: Iterable[str]) -> list[Lack]:
    lines = _lines(messages)
    lacks = [Lack(what, line) for what, sign in _SIGNS.items() for line in lines if re.search(sign, line)]
    if refusals_in(one.line for one in lacks if one.what == OWN_IMAGE):  # the network explains that error
        return [one for one in lacks if one.what != OWN_IMAGE]
    return lacks


def refusals_in(messages: Iterable[str]) -> list[str]:
    """Those of the network."""
    return list(filter(_REFUSAL.search, _lines(messages)))


def options_in(messages: Iterable[str]) -> Wanted:
    lines = _lines(messages)
    ports = re.findall(r"--network ([0-9,]+)", "\n".join(refusals_in(lines)))
    return Wanted(
        fetch=any("`--fetch`" in line for line in lines),
        volumes={shlex.split(word)[0] for line in lines for word in _VOLUME.findall(line)} - {"PATH", "DIR"},
        secrets={name for line in lines for name in re.findall(r"not set: add `--secret (\w+)`", line)},
        ports={int(port) for port in re.findall(r"\b[0-9]{1,5}\b", ",".join(ports))},
        variables={OFFLINE_VARIABLE: "0"} if any(ONLINE in line for line in lines) else {},
    )


def links_lacking(messages: Iterable[str], links: Sequence[Link]) -> list[str]:
    """The values of `--link` that the messages name completely, one for each host name."""
    ports = dict(found for line in _lines(messages) if not is_followed(line, links) for found in _LINK.findall(line))
    return [f"{target}:{port}" for target, port in ports.items()]


def _lines(messages: Iterable[str]) -> list[str]:
    return [line.removeprefix("warning: ") for message in messages for line in message.splitlines()]
