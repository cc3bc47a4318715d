# A local folder or file as a repository: one of `save_pretrained`, a clone, or a snapshot in the
# hub's cache, whose files are links.
from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Final

from idunno.models import model_toml
from idunno.models.kinds.files import ENTRY, FILES_MAX, REQUIREMENTS, files_beside, model_file, toml_files, walk, whole
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.repositories import Repository
from idunno.models.requirements import WHEELS

LISTED_MAX: Final = 20 * FILES_MAX
"""A folder may also hold a training's checkpoints and logs."""


def is_listed(name: str) -> bool:
    """Whether a kind may select the file: it is no code, and does not instruct idunno."""
    is_code = name.lower().endswith((".py", ".pyc", ".whl"))
    return not is_code and name not in (REQUIREMENTS, model_toml.NAME, ENTRY)


def repository_at(path: Path) -> Repository:
    """Raises OSError."""
    paths = islice(walk(path), LISTED_MAX) if path.is_dir() else [path]
    folder = _folder_of(path)
    sizes = {one.relative_to(folder).as_posix(): one.stat().st_size if one.exists() else 0 for one in paths}
    listed = {name: size for name, size in sizes.items() if is_listed(name)}
    return Repository(str(path), listed, lambda name: whole(folder / name).read_bytes(), folder=folder)


def with_own_files(path: Path, selected: Iterable[str]) -> list[ModelFile]:
    """The selected files, and the user's settings and packages. Raises InvalidArgument, OSError."""
    folder = _folder_of(path)
    files = [model_file(whole(folder / name), name) for name in selected]
    if not path.is_dir():
        return [*files, *files_beside(path)]
    packages = [path / REQUIREMENTS, *sorted(path.glob(f"{WHEELS}*.whl"))] if (path / REQUIREMENTS).is_file() else []
    files += [model_file(one, one.relative_to(path).as_posix()) for one in packages]
    return [*files, *toml_files(path / model_toml.NAME)]


def _folder_of(path: Path) -> Path:
    return path if path.is_dir() else path.parent
