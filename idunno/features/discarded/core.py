"""Which of the files that an app has changed a volume would keep."""

from __future__ import annotations

from collections.abc import Sequence

from idunno.models.hosted.changed_files import is_within


def outside(files: Sequence[str], to_keep: Sequence[str], volumes: Sequence[str]) -> list[str]:
    """The files that none of the `volumes` has. `to_keep`: the paths that their worker advises."""
    return [file for file in files if not (is_within(file, volumes) or is_within(_as_path(file, to_keep), volumes))]


def _as_path(file: str, to_keep: Sequence[str]) -> str:
    """A file's name may begin above the working directory. The advised path shows where that is:
    with `data`, `/app/data/a.db` is `data/a.db`."""
    parts = file.split("/")
    endings = ("/".join(parts[start:]) for start in range(len(parts)))
    return next((ending for ending in endings if is_within(ending, to_keep)), file)
