# Lets pip take PyTorch's CPU build from that project's index, or from one that the user names.
#
# Rule 1: a user with a private index expects no call to another, unless they name it.
# Rule 2: the user's URL may have credentials, so it is a build secret.
# Rule 3: whether the usual index is asked depends on the machine, so no fingerprint shows it.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.requirements import indexes
from idunno.models.requirements.pip_settings import pip_settings
from idunno.planner.dockerfiles.listing import Listing
from idunno.planner.dockerfiles.project import Project
from idunno.planner.needs.packages import WITH_TORCH

VARIABLE: Final = "IDUNNO_TORCH_INDEX"
OFF: Final = "off"
USUAL_INDEX: Final = "https://download.pytorch.org/whl/cpu"
_NO_PROBE: Final = ": no other index is asked for PyTorch"
"""A command that does nothing. It marks the place for rule 3."""
_MAIN_INDEX: Final = re.compile(r"(?:-i|--index-url)[ =]*(\S+)")


def chosen_index(environment: Mapping[str, str]) -> str:
    """A URL, OFF, or "" if the user has not chosen. Raises InvalidArgument."""
    value = environment.get(VARIABLE, "").strip()
    if value.lower() in ("", OFF):
        return value.lower()
    if not re.fullmatch(r"https?://\S+", value):  # it is not quoted, since it may have a password
        raise InvalidArgument(f"{VARIABLE} is invalid: set it to the URL of an index with PyTorch, or to `{OFF}`")
    return value


def torch_setup(project: Project, listing: Listing, environment: Mapping[str, str]) -> list[str]:
    """The commands before pip's. Raises InvalidArgument."""
    has_torch = listing.names & WITH_TORCH or any("[torch" in line for line in listing.packages)
    if project.folder.gpus:  # PyPI has the CUDA build
        return []
    if not has_torch or listing.tool or any("download.pytorch.org" in line for line in listing.pip.lines):
        return []
    chosen = chosen_index(environment)
    if chosen == OFF:
        return [_NO_PROBE]
    if not chosen and _has_private_index(listing, environment):
        project.notes.append(
            "pip has a private index, so no other is asked for PyTorch's CPU build. The usual build has several GB "
            f"more: to avoid it, set {VARIABLE} to {USUAL_INDEX} or a mirror of that"
        )
        return [_NO_PROBE]
    shown = indexes.shown(chosen or USUAL_INDEX)
    project.notes.append(
        f"PyTorch's CPU build is taken if {shown} answers; the usual one has several GB more. "
        f"{VARIABLE} names another index, or is `{OFF}`"
    )
    if not chosen:
        return [_probe(USUAL_INDEX)]
    # A builder's cache does not look at a secret, so the text must change with the index.
    return [f": index {indexes.fingerprint(chosen)}", _probe(f"${VARIABLE}")]


def with_usual_probe(instructions: str) -> str:
    """Rule 3."""
    return instructions.replace(_NO_PROBE, _probe(USUAL_INDEX))


def _probe(url: str) -> str:
    """pip prefers 2.5.0+cpu to 2.5.0. It would retry an unreachable index for every package."""
    probe = f"PIP_EXTRA_INDEX_URL= pip index versions torch -i {url} --retries 0 --timeout 5 >/dev/null 2>&1"
    return f'if {probe}; then export PIP_EXTRA_INDEX_URL="$PIP_EXTRA_INDEX_URL {url}"; fi'


def _has_private_index(listing: Listing, environment: Mapping[str, str]) -> bool:
    """Whether pip's settings or the list replace PyPI by something other than a public mirror."""
    settings, lines = pip_settings(environment, "your").variables, listing.pip.lines
    if settings.get("PIP_NO_INDEX", "").lower() in ("1", "true", "yes", "on") or "--no-index" in lines:
        return True
    listed = [found[1] for found in map(_MAIN_INDEX.match, lines) if found]
    return any(map(indexes.private, listed or [settings.get("PIP_INDEX_URL", "")]))
