"""Refuses a version whose files would have the values of its secrets in clear text."""

from __future__ import annotations

import re
from collections.abc import Set
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds import FoundModel
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.supplied import names_in

SEARCHED_BYTES_MAX: Final = 64 * 1024
_CODE_OR_TEMPLATE: Final = re.compile(r"(?i)\.(py|toml|dist|tpl|tmpl)$|example|sample|template")


def check_hides_secrets(found: FoundModel, published: Set[str], config: ModelConfig) -> None:
    """Raises InvalidArgument if a file that is not yet `published` sets a secret of the name."""
    for file in found.files if config.secrets else ():
        if file.path is None or file.name in published:
            continue
        if secrets := secrets_set_by(file.name, file.path, config):
            raise InvalidArgument(
                f"{file.name} sets the secret {some_of(secrets)}, and would be stored unencrypted: "
                f"name it in {IGNORE}, or write `!{file.name}` there to send it"
            )


def secrets_set_by(name: str, path: Path, config: ModelConfig) -> list[str]:
    """The secrets of the name that a file sets, unless the project asks to send it."""
    if not config.secrets or _CODE_OR_TEMPLATE.search(name):
        return []
    secrets = _secrets_in(path, config)
    return secrets if secrets and not _is_wanted(name, path) else []


def _is_wanted(name: str, path: Path) -> bool:
    """Whether the project's ignore file asks for this very file."""
    folder = Path(str(path.absolute()).removesuffix(name))
    return IgnoreFile(folder).names(name)


def _secrets_in(path: Path, config: ModelConfig) -> list[str]:
    """A file with another suffix than .env counts only if it is a valid env file."""
    if path.name.endswith(".env"):
        return sorted(names_in(path).intersection(config.secrets))
    if path.stat().st_size > SEARCHED_BYTES_MAX or names_in(path).isdisjoint(config.secrets):
        return []
    try:
        values = read_env_file(path)
    except InvalidArgument:  # such as a README
        return []
    return [name for name in config.secrets if values.get(name)]
