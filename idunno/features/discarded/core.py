"""Which of the files that an app has changed a volume would keep."""

from __future__ import annotations

from collections.abc import Sequence

from idunno.models.hosted.changed_files import is_within


def outside(files: Sequence[str], volumes: Sequence[str]) -> list[str]:
    """The files that none of these paths has. A file's name may begin above the working directory,
    as `/app/data/a.db` does for the path `data`."""
    return [file for file in files if not any(is_within(ending, volumes) for ending in _endings(file))]


def _endings(file: str) -> list[str]:
    parts = file.split("/")
    return ["/".join(parts[start:]) for start in range(len(parts))]
