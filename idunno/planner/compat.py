# Reads findings from the sentences of releases up to 0.6.0, which sent and stored only text.
#
# Rule 1: these sentences never change, so no pattern is added or reworded.
# Rule 2: a sentence may quote the user. So a pattern has the words around each value that it takes.
from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable
from typing import Final

from idunno.models.findings import Finding, Gain, Kind, Remedy

# What a version has stored, after the name of the file.
_GAINS_OF_DIFFERENCES: Final = {
    Gain.OWN_SERVER: r"it has no run call that idunno knows",
    Gain.SYSTEM_PACKAGES: r"system packages are not installed|the image \S+ is not used",
    Gain.ANY_PACKAGES: r"the index \S+ is not used|it installs \S+, which idunno does not",
    Gain.VARIABLES: r"the variable \S+ is not set: if the app needs it, add --env|\w+=\S* is not applied$",
    Gain.COMMANDS: r"`.*` is not (run$|applied($|, so it has one|: put it|, because idunno finds no start))"
    r"|it seems to start the app|`.*` does nothing, because idunno needs real threads$|Flask's reloader does not run",
    Gain.WEBSOCKETS: r"`.*` is not served: a WebSocket request gets 501$",
    Gain.VOLUME_PATH: r"the volume .*: only a container can keep a path outside the project$",
}
_VARIABLE: Final = re.compile(r"the variable (\S+) is not set|Flask's reloader .* --env (WERKZEUG_RUN_MAIN)=true$")
_VOLUMES: Final = re.compile(r"`idunno config NAME((?: --volume (?:'[^']*'|[^\s'\"\\`]+))+)` keeps what it writes")

# What a node sends.
_GAINS_OF_FAILURES: Final = {
    Gain.PYTHON: r"the project declares Python| is for Python .*, but the worker has| saved with \S+ \S+, but",
    Gain.SYSTEM_PACKAGES: r"lib(GL|glib|gthread|gomp|sndfile)\S*: cannot open shared object",
    Gain.ANY_PACKAGES: r"has no wheel that works on|only wheels for Python|pip lacks the project's index",
    Gain.VOLUME_PATH: r"only a container can have the absolute volume path",
    Gain.IMPORTED: r"No module named '(?P<module>\w+)",
    Gain.OWN_IMAGE: r": (Import|ModuleNotFound|FileNotFound|Permission|OS|Lookup)Error\b|unable to open database file",
}
_RELAX: Final = re.compile(r"deploy (it )?with --relax|--relax (may find releases|adds dependencies)")
_PROGRAM: Final = re.compile(r"the sandbox refused (to start the program|the program|a child process)")
_PORTS: Final = re.compile(r"(?:to allow it, deploy|over TCP, deploy it) with `--network (\d{1,5}(?:,\d{1,5})*)`")
_FETCH: Final = re.compile(r"deploy (it )?with `--fetch`")
_ONLINE: Final = "to let it call Hugging Face, deploy with `--env HF_HUB_OFFLINE=0` and `--network 443`"


def stored_findings(lines: Iterable[str], known: Iterable[Finding]) -> list[Finding]:
    """One for each difference or warning of a version. `known`: those that it has as data."""
    return _completed(lines, known, _stored)


def refusal_findings(lines: Iterable[str], known: Iterable[Finding]) -> list[Finding]:
    """One for each refusal. `known`: those that the nodes have sent as data."""
    return _completed(lines, known, _refusal)


def causes_in(failure: str) -> list[Finding]:
    """The causes in the error of a failed deploy."""
    causes = [Finding(Kind.FAILED_LOAD, "", "", Remedy(relax=True))] if _RELAX.search(failure) else []
    if network := _network_remedy(failure):
        causes.append(Finding(Kind.REFUSED_CALL, "", "", network))
    for gain, sign in _GAINS_OF_FAILURES.items():
        is_explained = network is not None and gain == Gain.OWN_IMAGE
        if (found := re.search(sign, failure)) and not is_explained:
            module = found.groupdict().get("module", "")
            causes.append(Finding(Kind.FAILED_LOAD, "", "", Remedy(container=gain), module))
    return causes


def _completed(lines: Iterable[str], known: Iterable[Finding], read: Callable[[str], Finding]) -> list[Finding]:
    by_sentence = {str(one): one for one in known}
    return [by_sentence.get(line) or read(line) for line in lines]


def _stored(line: str) -> Finding:
    if line.startswith("each process has its own "):
        return Finding(Kind.DATABASE, "", line, Remedy(volumes=_volumes_in(line)))
    file, _, text = line.partition(": ")
    if not (file and text):
        return Finding.plain(line)
    gain = next((gain for gain, sign in _GAINS_OF_DIFFERENCES.items() if re.match(sign, text)), "")
    if variable := _VARIABLE.match(text):
        return Finding(Kind.VARIABLE, file, text, Remedy(container=gain), variable[1] or variable[2])
    if text.startswith("the volume "):
        return Finding(Kind.VOLUME, file, text, Remedy(container=gain, volumes=_volumes_in(text)))
    if text.startswith("HEALTHCHECK is not run"):
        return Finding(Kind.SETTING, file, text, Remedy(health_path=True))
    kind = Kind.ENV_FILE if text.endswith(": add `--env-file`") else Kind.OTHER
    return Finding(kind, file, text, Remedy(container=gain))


def _volumes_in(text: str) -> tuple[str, ...]:
    command = _VOLUMES.search(text)
    paths = shlex.split(command[1])[1::2] if command else []
    return tuple(path for path in paths if path != "PATH")


def _refusal(line: str) -> Finding:
    if _PROGRAM.match(line):
        return Finding(Kind.REFUSED_PROGRAM, "", line, Remedy(container=Gain.PROGRAMS))
    remedy = _network_remedy(line)
    return Finding(Kind.REFUSED_CALL, "", line, remedy) if remedy else Finding.plain(line)


def _network_remedy(text: str) -> Remedy | None:
    if _ONLINE in text:
        return Remedy(ports=(443,), env=(("HF_HUB_OFFLINE", "0"),))
    if ports := _PORTS.search(text):
        return Remedy(ports=tuple(map(int, ports[1].split(","))))
    return Remedy(fetch=True) if _FETCH.search(text) else None
