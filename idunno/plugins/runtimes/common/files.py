"""What several kinds need to recognise a model's files, and to add its packages."""

from __future__ import annotations

import re
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.interface import ModelFile
from idunno.plugins.runtimes.interface.finding import (
    REQUIREMENTS,
    lines_in,
    made_file,
    merged,
    name_of,
    only_file,
    readable,
    true_suffix,
)

MEMBER_BYTES_MAX: Final = 64 * 1024 * 1024
"""The most that is read of a metadata file in an archive."""
_PLAIN_PC: Final = 'platform_machine == "x86_64" and sys_platform == "linux"'
_OTHER: Final = 'platform_machine != "x86_64" or sys_platform != "linux"'


def tail(path: Path, size: int = 4096) -> bytes:
    with open(path, "rb") as file:
        file.seek(max(0, path.stat().st_size - size))
        return file.read()


def members(path: Path, pattern: str) -> dict[str, bytes]:
    """The members of a zip archive whose names match. Raises InvalidArgument."""
    found = {}
    with readable(path), zipfile.ZipFile(path) as archive:
        for name in archive.namelist():
            if re.fullmatch(pattern, name):
                with archive.open(name) as member:
                    found[name] = member.read(MEMBER_BYTES_MAX)
    return found


def first(pattern: bytes, content: bytes) -> str:
    """The first group of the first match; "" if there is none."""
    found = re.search(pattern, content, re.MULTILINE)
    return found[1].decode(errors="replace") if found else ""


def yaml_value(content: bytes, key: str) -> str:
    """The first plain value of this key, in YAML that a library has written."""
    return first(rb"^\s*%b: +(.*)" % key.encode(), content).strip().strip("'\"")


def only_of_format(path: Path, *suffixes: str) -> Path | None:
    """As `only_file`. A single file counts by its content. In a folder only names count, since any
    cache or backup there may be a pickle."""
    return only_file(path, lambda one: (true_suffix(one) if one == path else one.suffix.lower()) in suffixes)


def without_gpu(requirement: str) -> list[str]:
    """XGBoost or TensorFlow without some 100 MB of GPU code, where such a build exists."""
    name = name_of(requirement)
    return [f"{requirement.replace(name, f'{name}-cpu', 1)} ; {_PLAIN_PC}", f"{requirement} ; {_OTHER}"]


def with_packages(files: Sequence[ModelFile], needed: Sequence[str], without: str = "") -> list[ModelFile]:
    """The files, with `needed` (what the model's former server provided) added to requirements.txt,
    and the package `without` removed. An empty list, for the nodes' own packages, stays empty."""
    own = next((file.path for file in files if file.name == REQUIREMENTS), None)
    lines = [] if own is None else lines_in(own)
    if own is not None and not lines:
        return list(files)
    text = "".join(f"{line}\n" for line in merged([line for line in lines if name_of(line) != without], needed))
    return [*(file for file in files if file.name != REQUIREMENTS), made_file(REQUIREMENTS, text.encode())]
