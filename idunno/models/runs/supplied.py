"""Which of a project's variables the settings of its name supply."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from idunno.models.hosted.config import ModelConfig

ENV_FILE_BYTES_MAX: Final = 1024 * 1024
_ASSIGNMENT: Final = re.compile(r"(?m)^[^\w#\n]*+(?:export )?([\w.-]+)[ \t]*=")
_QUOTED_VALUE: Final = re.compile(r"""=[ \t]*("[^"]*"|'[^']*')""")
# A version stores its differences as the lines that models/projects/differences.py writes.
_LACKS_VARIABLE: Final = re.compile(r": the variable (\S+) is not set|add --env (WERKZEUG_RUN_MAIN)=true$")
_LACKS_ENV_FILE: Final = ": add `--env-file`"


def unsupplied(differences: Iterable[str], config: ModelConfig) -> list[str]:
    """The differences that remain with these settings."""
    return [line for line in differences if not _is_supplied(line, config)]


def _is_supplied(difference: str, config: ModelConfig) -> bool:
    if match := _LACKS_VARIABLE.search(difference):
        name = match[1] or match[2]
        return name in config.env or name in config.secrets
    if ": HEALTHCHECK is not run" in difference:
        return bool(config.health)
    # As with the flag, any secrets count: the declared file is often not in the project.
    return difference.endswith(_LACKS_ENV_FILE) and bool(config.secrets)


def names_in(env_file: Path) -> set[str]:
    """The variables that a file seems to set, even if it is no valid .env file. Raises OSError."""
    with env_file.open("rb") as file:
        text = file.read(ENV_FILE_BYTES_MAX).decode(errors="ignore").replace("\0", "")
    return set(_ASSIGNMENT.findall(_QUOTED_VALUE.sub("=", text)))
