# Reads findings from the sentences of versions that were stored without them.
#
# Rule 1: these sentences never change, so no pattern is added or reworded.
# Rule 2: a sentence may quote the user. So a pattern has the words around each value that it takes.
from __future__ import annotations

import re
from collections.abc import Iterable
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
_LOST_FILES: Final = re.compile(
    r"each process has its own "
    r"|.*?: the volume .* is not mounted, and what the app writes ends with its process($|: (?!only a container))"
)
"""These are no longer true, since an app keeps what it writes."""


def stored_findings(lines: Iterable[str], known: Iterable[Finding]) -> list[Finding]:
    """A version's differences or warnings that still hold. `known`: those that it has as data."""
    by_sentence = {str(one): one for one in known}
    return [by_sentence.get(line) or _stored(line) for line in lines if not _LOST_FILES.match(line)]


def _stored(line: str) -> Finding:
    file, _, text = line.partition(": ")
    if not (file and text):
        return Finding.plain(line)
    gain = next((gain for gain, sign in _GAINS_OF_DIFFERENCES.items() if re.match(sign, text)), "")
    if variable := _VARIABLE.match(text):
        return Finding(Kind.VARIABLE, file, text, Remedy(container=gain), variable[1] or variable[2])
    if text.startswith("the volume "):
        return Finding(Kind.VOLUME, file, text, Remedy(container=gain))
    if text.startswith("HEALTHCHECK is not run"):
        return Finding(Kind.SETTING, file, text, Remedy(health_path=True))
    kind = Kind.ENV_FILE if text.endswith(": add `--env-file`") else Kind.OTHER
    return Finding(kind, file, text, Remedy(container=gain))
