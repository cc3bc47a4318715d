"""Makes `os.path.realpath` and `Path.resolve` treat a volume's folders as a container's mounts.

So a resolved path has no epoch, and passes the guard `resolve().is_relative_to(BASE)`. The link of
a file is still followed, since a database keeps its journal beside the path that it is given.
"""

from __future__ import annotations

import os
from functools import wraps
from pathlib import Path
from typing import Any


def resolve_to_links(links: dict[Path, Path]) -> None:
    """`links`: with their targets."""
    original = os.path.realpath
    folders = {original(target): str(link) for link, target in links.items() if target.is_dir()}

    @wraps(original)
    def realpath(filename: Any, **options: Any) -> Any:
        real = original(filename, **options)
        path = _through_link(os.fsdecode(real), folders)
        return os.fsencode(path) if isinstance(real, bytes) else path

    vars(os.path).update(realpath=realpath)


def _through_link(real: str, folders: dict[str, str]) -> str:
    for target, link in folders.items():
        if f"{real}/".startswith(f"{target}/"):
            return link + real.removeprefix(target)
    return real
