"""Which of a project's needs the settings of its name, or its fetched files, supply."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.models.findings import Finding, Kind
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.stopping import stop_timeout_s
from idunno.models.hosted.volumes import is_within

ENV_FILE_BYTES_MAX: Final = 1024 * 1024
_ASSIGNMENT: Final = re.compile(r"(?m)^[^\w#\n]*+(?:export )?([\w.-]+)[ \t]*=")
_QUOTED_VALUE: Final = re.compile(r"""=[ \t]*("[^"]*"|'[^']*')""")


def unsupplied(findings: Iterable[Finding], config: ModelConfig, model: str = "NAME") -> list[Finding]:
    """The findings that remain with these settings, with the model's name in their commands."""
    return [replace(one, text=with_name(one.text, model)) for one in findings if not _is_supplied(one, config)]


def with_name(message: str, model: str) -> str:
    """A version does not know its name."""
    return re.sub(r"(?<=`idunno config )NAME(?= --(volume|stop-timeout))", lambda _: model, message)


def unfetched(findings: Iterable[Finding], fetched: Collection[str]) -> list[Finding]:
    """The findings, without those on missing files that are among these paths."""

    def is_fetched(finding: Finding) -> bool:
        name = re.sub(r"^(\.*/)*", "", finding.subject)
        return finding.kind == Kind.MISSING_FILE and any(path.endswith(f"/{name}") for path in fetched)

    return [one for one in findings if not is_fetched(one)]


def _is_supplied(finding: Finding, config: ModelConfig) -> bool:
    remedy = finding.remedy
    if finding.kind == Kind.VARIABLE:
        return finding.subject in config.env or finding.subject in config.secrets
    if finding.kind == Kind.VOLUME and not remedy.container:  # one that is not advised may be set all the same
        return is_within(finding.subject, config.volumes)
    if remedy.stop_timeout_s:
        return stop_timeout_s(config.stop_timeout, has_volume=bool(config.volumes)) >= remedy.stop_timeout_s
    if remedy.health_path:
        return bool(config.health)
    # As with the flag, any secrets count: the declared file is often not in the project.
    return finding.kind == Kind.ENV_FILE and bool(config.secrets)


def names_in(env_file: Path) -> set[str]:
    """The variables that a file seems to set, even if it is no valid .env file. Raises OSError."""
    with env_file.open("rb") as file:
        # Not as a document: after `>>` in PowerShell, one part may be UTF-8 and another UTF-16.
        text = file.read(ENV_FILE_BYTES_MAX).decode(errors="ignore").replace("\0", "")
    return set(_ASSIGNMENT.findall(_QUOTED_VALUE.sub("=", text)))
