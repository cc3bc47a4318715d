"""Links the paths of a sandboxed process to its volume. The process does that itself, once it is
confined, so nothing in the volume can redirect the node."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Sequence
from functools import partial, wraps
from pathlib import Path
from typing import Any

from idunno.ipc import refusals
from idunno.sandbox.volumes.places import Places, code_refusal, remove


def link_paths(top: Path, paths: Sequence[str], working: Path, home: Path, code: Sequence[Path]) -> dict[Path, Path]:
    """Returns the target of each link. `code`: what no path may contain. Raises OSError."""
    places = Places(top, partial(refusals.warn, str(home)), follows=Path.exists)  # a project's large files are links
    located = {_locate(path, places, working, home): path for path in paths}
    links: dict[Path, Path] = {}
    for link, path in sorted(located.items()):
        if any(one.is_relative_to(link) for one in (working, *code)):
            raise code_refusal(path)
        if not link.is_relative_to(home):
            raise OSError(f"this version's folder is read-only, so it cannot have {path}: deploy with `--container`")
        if not links.keys().isdisjoint(link.parents):
            continue
        links[link] = places.prepare(path, link).path
        link.parent.mkdir(parents=True, exist_ok=True)
        remove(link)
        link.symlink_to(links[link])
    return links


def _locate(path: str, places: Places, working: Path, home: Path) -> Path:
    for spelling in (path, *places.other_spellings(path)):
        if spelling.startswith("~/"):
            return home / spelling[2:]
        if not spelling.startswith("/"):
            return working / spelling
    raise OSError(
        f"only a container can have the absolute volume path {path}: deploy with `--container`, "
        "or name a path from the app's working directory"
    )


class LinkGuard:
    """Makes Python's functions that would replace or remove a link act on its target. Apps save a
    file by renaming a new one over it, and reset an index with `rmtree`."""

    def __init__(self, links: dict[Path, Path]) -> None:
        self._links = links
        self._names = {link.name for link in links}

    def install(self) -> None:
        for name in ("rename", "replace", "remove", "unlink"):
            setattr(os, name, self._on_targets(getattr(os, name)))
        vars(os)["mkdir"] = self._making(os.mkdir)
        vars(shutil)["rmtree"] = self._emptying(shutil.rmtree)

    def _on_targets(self, original: Callable[..., None]) -> Callable[..., None]:
        @wraps(original)
        def call(*paths: Any, **options: Any) -> None:
            original(*(self._target(path, options) or path for path in paths), **options)

        return staticmethod(call)  # as a built-in function, it is not bound when a class holds it

    def _emptying(self, rmtree: Callable[..., None]) -> Callable[..., None]:
        """The folder stays, since native code could not create it again through the link."""

        @wraps(rmtree)
        def call(path: Any, *arguments: Any, **options: Any) -> None:
            target = self._target(path, options)
            was_folder = target is not None and target.is_dir()
            rmtree(target or path, *arguments, **options)
            if target is not None and was_folder:
                target.mkdir(exist_ok=True)

        return call

    def _making(self, mkdir: Callable[..., None]) -> Callable[..., None]:
        """For the app, a folder that it has emptied is gone."""

        @wraps(mkdir)
        def call(path: Any, *arguments: Any, **options: Any) -> None:
            target = self._target(path, options)
            if target is None or not target.is_dir() or any(target.iterdir()):
                mkdir(target or path, *arguments, **options)

        return staticmethod(call)

    def _target(self, path: Any, options: dict[str, Any]) -> Path | None:
        if any(name.endswith("dir_fd") and value is not None for name, value in options.items()):
            return None
        given = Path(os.fsdecode(path))
        if given.name not in self._names:
            return None
        return self._links.get(given.parent.resolve() / given.name)
