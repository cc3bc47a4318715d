"""Gives a container its cache directories, and its volume: a mount for each folder, and a link for
each file.

A file is no mount, because SQLite must find its journal beside it after a crash.
"""

from __future__ import annotations

import io
import os
import re
import stat
import tarfile
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.containers import creation
from idunno.sandbox.containers.enclosure import CACHES, VOLUME, Enclosure
from idunno.sandbox.containers.image_files import ImageFiles
from idunno.sandbox.kept import deleted, lending
from idunno.sandbox.kept.layers import Layer
from idunno.sandbox.kept.moving import handle, opened, opened_path, status_of
from idunno.sandbox.kept.names import parents_of
from idunno.sandbox.volumes.layout import WHOLE, VolumeMount
from idunno.sandbox.volumes.owners import Owner, give_to
from idunno.sandbox.volumes.places import Places, Warn, code_refusal, recorded_places
from idunno.sandbox.volumes.replaced_links import WatchedLink, held

NAMES_SHOWN: Final = 5
_ORIGINAL: Final = "idunno-original"
_SCRIPT: Final = re.compile(r"[\w./-]+\.(?:py|sh|R|js)\b")
_MODULE: Final = re.compile(r"(?<=-m )[\w.]+|[\w.]+(?=:[A-Za-z_])")


def original_files(enclosure: Enclosure, image: str) -> ImageFiles:
    """Raises OSError."""
    enclosure.podman("create", f"--name={_ORIGINAL}", *creation.NEVER_STARTED, "--", image)
    return _files_of(enclosure, _ORIGINAL)


def _files_of(enclosure: Enclosure, container: str) -> ImageFiles:
    return ImageFiles(enclosure.path(enclosure.podman("mount", container).strip()))


def cache_mounts(
    caches: OpenCaches, image: ImageFiles, user: str, taken: Sequence[PurePosixPath], warn: Warn
) -> dict[PurePosixPath, str]:
    """Enter the caches, and return the source of each target. `user`: the image's USER. `taken`:
    the targets of its volume. Raises OSError."""
    owner, mounts = image.account(user)[0], dict[PurePosixPath, str]()
    for name, path in caches.plan.paths.items():
        target, place = image.resolved(path), image.find(path)
        if target.parent == target or ":" in str(target) or (place.exists() and not place.is_dir()):
            raise OSError(f"the cache directory {path} leads to {target} in the image: name another folder")
        for other in (*taken, *mounts):
            if other.is_relative_to(target) or target.is_relative_to(other):
                raise OSError(f"the cache directory {path} overlaps {other}, which is kept too: unset one of them")
        if place.exists() and (hidden := sorted(os.listdir(place))):
            names = ", ".join(hidden[:NAMES_SHOWN]) + ", ..." * (len(hidden) > NAMES_SHOWN)
            warn(
                f"the cache directory {path} hides what the image has there ({names}): if the app needs that, "
                "or `--fetch` has put it there, cache another folder"
            )
        mounts[target] = f"{CACHES}/{name}/{owner.user}"
    caches.enter(owner, warn)
    return mounts


class VolumeMounts:
    """Call `fill` before the container is created, and `lend`, `cover` and `link` before it
    starts. They raise OSError."""

    def __init__(
        self,
        enclosure: Enclosure,
        volume: VolumeMount,
        image: ImageFiles,
        layer: Layer,
    ) -> None:
        self._enclosure, self._top, self._sender = enclosure, Path(volume.files), volume.sender
        self._image, self._keeps, self._bases = image, volume.keeps, layer.bases
        self._root_id, self._owner = enclosure.users.root_id, Owner(*layer.user)
        self._working, self._home = PurePosixPath("/", layer.working or ""), PurePosixPath("/", layer.home or "")
        self._links: dict[PurePosixPath, Path] = {}
        self.targets = {self._target(path): path for path in volume.paths}

    def fill(self, command: Sequence[str], warn: Warn) -> list[str]:
        """Returns the options of `podman create`."""
        give_to(self._top, self._owner, self._root_id)
        self._top.chmod(0o777)  # as for a new folder in places.py
        lending.gather(self._top, self._bases)
        places = Places(self._top, warn, self._set_owner, deleted=deleted.read(self._top))
        code = self._code(" ".join(command)) if self.targets else []
        options = []
        for target, path in sorted(self.targets.items()):
            if target.parent == target or any(file.is_relative_to(target) for file in code):
                raise code_refusal(path)
            place = places.prepare(path, self._image.find(target), self._spellings(target))
            source = VOLUME / place.path.relative_to(self._top)
            if ":" in f"{source}{target}":
                raise OSError(f"the volume path {path} leads to a name with a colon, which Podman cannot mount")
            if place.is_file:
                self._links[target] = place.path
            else:
                options.append(f"--volume={source}:{target}")
        return [*options, f"--volume={VOLUME}:{WHOLE}"] if self._links else options

    def lend(self, root: Path) -> None:
        """Move the kept files into the container's layer, which must not be mounted."""
        if not self._keeps:
            return
        declared = [str(target.relative_to("/")) for target in self.targets]
        if hidden := lending.hidden(self._top, self._bases, declared, self._image.find("/")):
            # Only its storage driver knows how a layer marks a deletion.
            lending.remove_hidden(hidden, _files_of(self._enclosure, creation.NAME).find("/"))
            self._enclosure.podman("unmount", creation.NAME)
        lending.lend(self._top, self._bases, declared, root, self._image.find("/"))
        self._restore_leading_folders(root)

    def cover(self, root: Path) -> None:
        """If it has a sender, all later writes must take the enclosure's paths."""
        if self._sender is not None:
            creation.cover(self._enclosure, root, self._top, self._sender)

    def link(self, warn: Warn) -> dict[str, WatchedLink]:
        """Returns the links by their paths in the container."""
        if not self._links:
            return {}
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for target, place in self._links.items():
                member = tarfile.TarInfo(str(target.relative_to("/")))
                member.type, member.linkname = tarfile.SYMTYPE, str(WHOLE / place.relative_to(self._top))
                tar.addfile(member)
        self._enclosure.podman("cp", "-", f"{creation.NAME}:/", given=archive.getvalue())
        files, top = _files_of(self._enclosure, creation.NAME), self._enclosure.path(VOLUME)
        return {
            str(target): WatchedLink(
                held(files.find(target.parent) / target.name), held(top / place.relative_to(self._top)), warn
            )
            for target, place in self._links.items()
        }

    def _restore_leading_folders(self, root: Path) -> None:
        """The node has made those that lead to the working directory, the home and declared paths.
        Each gets its owner and mode from the image, or else goes to the container's user."""
        places = filter(None, map(self._bases.path_of, recorded_places(self._top)))
        bases = [one for one in (self._bases.working, self._bases.home) if one]
        leading = {*bases, *(parent for path in (*bases, *places) for parent in parents_of(path))}
        with opened_path(root) as layer, opened_path(self._image.find("/")) as image:
            for path in leading:
                own, shipped = status_of(layer, path), status_of(image, path)
                if own is None or not stat.S_ISDIR(own.st_mode):
                    continue
                with opened(layer, path) as folder:
                    if shipped is not None and stat.S_ISDIR(shipped.st_mode):
                        os.chown(handle(folder), shipped.st_uid, shipped.st_gid)
                        os.chmod(handle(folder), stat.S_IMODE(shipped.st_mode))
                    elif own.st_uid < self._root_id:
                        os.chown(handle(folder), *self._owner)

    def _target(self, path: str) -> PurePosixPath:
        return self._image.resolved(self._home / path[2:] if path.startswith("~/") else self._working / path)

    def _spellings(self, target: PurePosixPath) -> list[str]:
        starts = sorted([("", self._working), ("~/", self._home)], key=lambda one: -len(one[1].parts))  # as in Bases
        relative = [f"{prefix}{target.relative_to(one)}" for prefix, one in starts if one in target.parents]
        return [*relative, str(target)]

    def _code(self, command: str) -> list[PurePosixPath]:
        """The sources that the command names, and those in the working directory."""
        modules = [name.replace(".", "/") for name in _MODULE.findall(command)]
        names = [name + ending for name in modules for ending in (".py", "/__init__.py")]
        names += _SCRIPT.findall(command)
        names += [file.name for file in self._image.find(self._working).glob("*.py")]
        paths = [self._image.resolved(self._working / name) for name in names]
        return [path for path in paths if self._image.find(path).is_file()]

    def _set_owner(self, path: Path, original: os.stat_result | None) -> None:
        """The app must be able to write what COPY has given to root."""
        if original is None or original.st_uid <= self._root_id:
            os.lchown(path, *self._owner)
        else:
            os.lchown(path, original.st_uid, original.st_gid)
