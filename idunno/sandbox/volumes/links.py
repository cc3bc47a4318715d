"""Links the paths of a sandboxed process to its volume. The process does that itself, once it is
confined, so nothing in the volume can redirect the node."""

from __future__ import annotations

import atexit
import errno
import os
import shutil
import threading
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial, wraps
from pathlib import Path
from typing import Any

from idunno.base.os_errors import exists, is_dir, is_symlink
from idunno.ipc import refusals
from idunno.models.findings import Gain
from idunno.models.hosted.link_advice import Advice
from idunno.sandbox.volumes import replaced_links, trees
from idunno.sandbox.volumes.places import Places, code_refusal, remove


def link_paths(
    top: Path, paths: Sequence[str], working: Path, home: Path, code: Sequence[Path], deleted: Container[str] = ()
) -> dict[Path, Path]:
    """Returns the target of each link. `code`: what no path may contain. `deleted`: as in Places.
    Raises OSError."""
    warn = partial(refusals.warn, str(home))
    places = Places(top, warn, follows=lambda link: _leads_out(link, located), deleted=deleted)
    located: dict[Path, str] = {_locate(path, places, working, home): path for path in paths}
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


def _leads_out(link: Path, paths: Iterable[Path]) -> bool:
    """Large files are such links. Those within a hub's cache stay links, or it would double."""
    target = Path(os.path.normpath(link.parent / link.readlink()))
    return exists(link) and not any(link.is_relative_to(one) and target.is_relative_to(one) for one in paths)


def _locate(path: str, places: Places, working: Path, home: Path) -> Path:
    for spelling in (path, *places.other_spellings(path)):
        if spelling.startswith("~/"):
            return home / spelling[2:]
        if not spelling.startswith("/"):
            return working / spelling
    refusals.append(str(home), Advice(gain=Gain.VOLUME_PATH))
    raise OSError(
        f"only a container can have the absolute volume path {path}: deploy with `--container`, "
        "or name a path from the app's working directory"
    )


def watch_links(links: dict[Path, Path], home: Path) -> None:
    """Save what native code puts in the place of a link, which LinkGuard does not see."""
    warn = partial(refusals.warn, str(home))
    watched = [replaced_links.WatchedLink(link, target, warn) for link, target in links.items()]
    threading.Thread(target=replaced_links.watch, args=[watched], name="volume links", daemon=True).start()
    for link in watched:
        atexit.register(link.save_replacement)


class LinkGuard:
    """Makes Python's functions that would replace or remove a link act on its target. Apps save a
    file by renaming a new one over it, and reset an index with `rmtree`."""

    def __init__(self, links: dict[Path, Path]) -> None:
        self._links = links
        self._names = {link.name for link in links}
        self._emptied: set[Path] = set()  # targets that the app has not created again

    def install(self) -> None:
        vars(os).update(
            rename=self._renaming(os.rename),
            replace=self._renaming(os.replace),
            remove=self._removing(os.remove),
            unlink=self._removing(os.unlink),
            mkdir=self._making(os.mkdir),
        )
        vars(shutil).update(rmtree=self._emptying(shutil.rmtree), move=self._moving(shutil.move))

    def _renaming(self, rename: Callable[..., None]) -> Callable[..., None]:
        """A file beside the link may be on another disk than its target."""

        @wraps(rename)
        def call(src: Any, dst: Any, **options: Any) -> None:
            source, target = self._target(src, options) or src, self._target(dst, options)
            try:
                rename(source, target or dst, **options)
            except OSError as error:
                if error.errno != errno.EXDEV or target is None or not os.path.isfile(source):
                    raise
                with trees.closing(os.open(source, os.O_PATH)) as file:
                    replaced_links.store(target, trees.Found("", os.fstat(file), file))
                os.unlink(source)

        return staticmethod(call)  # as a built-in function, it is not bound when a class holds it

    def _removing(self, unlink: Callable[..., None]) -> Callable[..., None]:
        @wraps(unlink)
        def call(path: Any, **options: Any) -> None:
            unlink(self._target(path, options) or path, **options)

        return staticmethod(call)

    def _moving(self, move: Callable[..., Any]) -> Callable[..., Any]:
        """A folder takes the place of one that `rmtree` has emptied, and does not go into it."""

        @wraps(move)
        def call(src: Any, dst: Any, *arguments: Any, **options: Any) -> Any:
            source, target = self._target(src, {}) or src, self._target(dst, {})
            if target in self._emptied and _is_empty_folder(target) and os.path.isdir(source):
                self._emptied.discard(target)
                target.rmdir()
            return move(source, dst, *arguments, **options)

        return call

    def _emptying(self, rmtree: Callable[..., None]) -> Callable[..., None]:
        """The folder stays, since native code could not create it again through the link."""

        @wraps(rmtree)
        def call(path: Any, *arguments: Any, **options: Any) -> None:
            target = self._target(path, options)
            was_folder = target is not None and is_dir(target)
            rmtree(target or path, *arguments, **options)
            if target is not None and was_folder:
                target.mkdir(exist_ok=True)
                self._emptied.add(target)

        return call

    def _making(self, mkdir: Callable[..., None]) -> Callable[..., None]:
        """For the app, a folder that it has emptied is gone."""

        @wraps(mkdir)
        def call(path: Any, *arguments: Any, **options: Any) -> None:
            target = self._target(path, options)
            if target is not None and _is_empty_folder(target):
                self._emptied.discard(target)
            else:
                mkdir(target or path, *arguments, **options)

        return staticmethod(call)

    def _target(self, path: Any, options: dict[str, Any]) -> Path | None:
        if any(name.endswith("dir_fd") and value is not None for name, value in options.items()):
            return None
        given = Path(os.fsdecode(path))
        if given.name not in self._names or not is_symlink(given):
            return None
        return self._links.get(given.parent.resolve() / given.name)


def _is_empty_folder(path: Path) -> bool:
    return is_dir(path) and not any(path.iterdir())
