"""Reads findings from the sentences of earlier releases, which sent and stored only text."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from typing import Final

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.downloads import OFFLINE_VARIABLE, ONLINE
from idunno.models.hosted.link_advice import NEEDS_CONTAINER, TARGET

_SIGNS: Final = {
    Gain.OWN_SERVER: r"cannot be served as it is: (?!its web app \S+ is not valid)|(no|not a) model of a known kind"
    r"|has \d+ models|has no web app|is a BentoML project|starts its own server|has no run call that idunno knows",
    Gain.PYTHON: r"the project declares Python| is for Python .*, but the worker has| saved with \S+ \S+, but",
    Gain.NEWER_PYTHON: r"is not valid Python|SyntaxError",
    Gain.SYSTEM_PACKAGES: r"system packages are not installed|the image \S+ is not used"
    r"|lib(GL|glib|gthread|gomp|sndfile)\S*: cannot open shared object",
    Gain.ANY_PACKAGES: r"has no wheel that works on|only wheels for Python|which workers do not use"
    r"|workers use their own (pip|index)|a path or URL is not supported|pip lacks the project's index"
    r"|pdm\.lock is not read|: it installs \S+, which idunno does not",
    Gain.VARIABLES: r"the variable \S+ is not set: if the app needs it, add --env|: \w+=\S* is not applied$",
    Gain.COMMANDS: r"` is not run$|` is not applied($|, so it has one|: put it|, because idunno finds no start)"
    r"|it seems to start the app|idunno needs real threads|reloader does not run",
    Gain.FILE_SYSTEM: r"only a container may write to a fixed path",
    Gain.PROGRAMS: r"the sandbox refused (to start the program|the program|a child process)|sandbox starts no programs",
    Gain.WEBSOCKETS: r"is not served: .*WebSocket",
    Gain.VOLUME_PATH: r"only a container can (keep a path|have the absolute volume path)",
    Gain.LINKS: NEEDS_CONTAINER,
    Gain.IMPORTED: r"No module named '",
    Gain.IMPLIED: r"which its list of packages lacks$",
    Gain.OWN_IMAGE: r"\b(Import|ModuleNotFound|FileNotFound|Permission|OS|Lookup)Error\b|unable to open database file",
}
_VOLUME: Final = re.compile(r"--volume ('[^']*'|[\w@%+=./-]+)")
_LINK: Final = re.compile(rf"--link (?!{TARGET}:)([\w.-]+):([0-9]{{1,5}})` \({NEEDS_CONTAINER}")
_REFUSAL: Final = re.compile(r"\brefused\b.*--(fetch|network)|deploy (it )?with `--(fetch|network)")
_VARIABLE: Final = re.compile(r": the variable (\S+) is not set|add --env (WERKZEUG_RUN_MAIN)=true$")
_STOP_TIMEOUT: Final = re.compile(r" --stop-timeout ([0-9]{1,9})`$")
_MODULE: Final = re.compile(r"No module named '(\w+)")


def findings_in(text: str) -> list[Finding]:
    """Those in a worker's warning or error. A line has one for each gain of a container."""
    found: list[Finding] = []
    for line in text.splitlines():
        line = line.removeprefix("warning: ")
        found += [_finding(line, gain) for gain in _gains(line)]
    return [one for one in found if one.remedy != Remedy()]


def stored_findings(lines: Iterable[str]) -> list[Finding]:
    """One for each line that a version has stored."""
    return [_finding(line, _gains(line)[0]) for line in lines]


def _gains(line: str) -> list[str]:
    return [gain for gain, sign in _SIGNS.items() if re.search(sign, line)] or [""]


def _finding(line: str, gain: str) -> Finding:
    file, text = line.split(": ", 1) if re.match(r"\S+: ", line) else ("", line)
    kind, subject = _kind_and_subject(line)
    ports = re.findall(r"--network ([0-9,]+)", line) if kind == Kind.REFUSED_CALL else []
    volumes = [shlex.split(word)[0] for word in _VOLUME.findall(line)]
    stop_timeout = _STOP_TIMEOUT.search(line)
    remedy = Remedy(
        container=gain,
        fetch="`--fetch`" in line,
        relax="--relax" in line,
        ports=tuple(map(int, re.findall(r"\b[0-9]{1,5}\b", ",".join(ports)))),
        links=tuple(map(":".join, _LINK.findall(line))),
        volumes=tuple(path for path in volumes if path not in ("PATH", "DIR")),
        env=((OFFLINE_VARIABLE, "0"),) if ONLINE in line else (),
        health_path=": HEALTHCHECK is not run" in line,
        stop_timeout_s=int(stop_timeout[1]) if stop_timeout else 0,
    )
    return Finding(kind, file, text, remedy, subject)


def _kind_and_subject(line: str) -> tuple[Kind, str]:
    if variable := _VARIABLE.search(line):
        return Kind.VARIABLE, variable[1] or variable[2]
    if "if that call is for" in line:
        return Kind.REFUSED_CALL, "localhost"
    if _REFUSAL.search(line):
        return Kind.REFUSED_CALL, ""
    if module := _MODULE.search(line):
        return Kind.FAILED_LOAD, module[1]
    if line.startswith("each process has its own "):
        return Kind.DATABASE, ""
    return (Kind.ENV_FILE if line.endswith(": add `--env-file`") else Kind.OTHER), ""
