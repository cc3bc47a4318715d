"""Refuses a version that would publish an env file. Only `deploy --env-file` leaves one out."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.features.secrets.client.env_files import read_env_file
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds import FoundModel
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.runs.supplied import names_in
from idunno.scheduler.api.applications import StoredModel

SEARCHED_BYTES_MAX: Final = 64 * 1024
_CODE_OR_TEMPLATE: Final = re.compile(r"\.(py|toml)$|example|sample|template|\.dist$")


def check_hides_env_files(found: FoundModel, serving: StoredModel | None, config: ModelConfig) -> None:
    """Raises InvalidArgument for the file of a forgotten flag, or of a `config --env-file`."""
    published = {file.path for file in serving.files} if serving is not None else set()
    added = {file.name: file.path for file in found.files if file.path and file.name not in published}
    exposed = sorted(name for name in added if name.endswith(".env"))
    for name, path in added.items():
        if config.secrets and (secrets := _secrets_in(path, config)):
            raise InvalidArgument(
                f"every user could read {name}, which sets the secret {some_of(secrets)}: name it in {IGNORE}"
            )
    if exposed and serving is not None and serving.access.env_file:
        raise InvalidArgument(
            f"every user could read {some_of(exposed)}: add `--env-file FILE`, or name it in {IGNORE}"
        )


def _secrets_in(path: Path, config: ModelConfig) -> list[str]:
    """A file with another suffix than .env counts only if it has nothing but settings."""
    if path.name.endswith(".env"):
        return sorted(names_in(path).intersection(config.secrets))
    if _CODE_OR_TEMPLATE.search(path.name) or path.stat().st_size > SEARCHED_BYTES_MAX:
        return []
    names = names_in(path)
    if not names or not names <= {*config.secrets, *config.env}:
        return []
    try:
        values = read_env_file(path)
    except InvalidArgument:  # such as a README
        return []
    return [name for name in config.secrets if values.get(name)]
