"""Which of a project's needs the settings of its name, or its fetched files, supply."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from idunno.models.hosted.changed_files import is_within
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.stopping import stop_timeout_s
from idunno.planner.runs.remedies import options_in

ENV_FILE_BYTES_MAX: Final = 1024 * 1024
_ASSIGNMENT: Final = re.compile(r"(?m)^[^\w#\n]*+(?:export )?([\w.-]+)[ \t]*=")
_QUOTED_VALUE: Final = re.compile(r"""=[ \t]*("[^"]*"|'[^']*')""")
# A version stores its differences as the lines that planner/projects/differences.py writes.
_LACKS_VARIABLE: Final = re.compile(r": the variable (\S+) is not set|add --env (WERKZEUG_RUN_MAIN)=true$")
_LACKS_FILE: Final = re.compile(r"the app names (?:\.*/)*(.+?), (which is not in|which is left out|but the file is) ")
_LACKS_STOP_TIMEOUT: Final = re.compile(r" --stop-timeout ([0-9]{1,9})`$")
_LACKS_ENV_FILE: Final = ": add `--env-file`"


def unsupplied(differences: Iterable[str], config: ModelConfig, model: str = "NAME") -> list[str]:
    """The differences that remain with these settings, with the model's name in their commands."""
    return [with_name(line, model) for line in differences if not _is_supplied(line, config)]


def with_name(message: str, model: str) -> str:
    """A version does not know its name."""
    return re.sub(r"(?<=`idunno config )NAME(?= --(volume|stop-timeout))", lambda _: model, message)


def unfetched(warnings: Iterable[str], fetched: Collection[str]) -> list[str]:
    """The warnings, without those on missing files that are among these paths."""

    def is_fetched(warning: str) -> bool:
        match = _LACKS_FILE.match(warning)
        return match is not None and any(path.endswith(f"/{match[1]}") for path in fetched)

    return [warning for warning in warnings if not is_fetched(warning)]


def _is_supplied(difference: str, config: ModelConfig) -> bool:
    if match := _LACKS_VARIABLE.search(difference):
        name = match[1] or match[2]
        return name in config.env or name in config.secrets
    if paths := options_in([difference]).volumes:
        return all(is_within(path, config.volumes) for path in paths)
    if match := _LACKS_STOP_TIMEOUT.search(difference):
        return stop_timeout_s(config.stop_timeout, has_volume=bool(config.volumes)) >= int(match[1])
    if ": HEALTHCHECK is not run" in difference:
        return bool(config.health)
    # As with the flag, any secrets count: the declared file is often not in the project.
    return difference.endswith(_LACKS_ENV_FILE) and bool(config.secrets)


def names_in(env_file: Path) -> set[str]:
    """The variables that a file seems to set, even if it is no valid .env file. Raises OSError."""
    with env_file.open("rb") as file:
        text = file.read(ENV_FILE_BYTES_MAX).decode(errors="ignore").replace("\0", "")
    return set(_ASSIGNMENT.findall(_QUOTED_VALUE.sub("=", text)))
