"""Gives a container its cache directories, and its volume: a mount for each folder, and a link for
each file.

A file is no mount, because SQLite must find its journal beside it after a crash.
"""

from __future__ import annotations

import errno
import io
import os
import re
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.containers import creation
from idunno.sandbox.containers.enclosure import CACHES, VOLUME, Enclosure
from idunno.sandbox.volumes.discarded import Takeover
from idunno.sandbox.volumes.layout import WHOLE, VolumeMount
from idunno.sandbox.volumes.owners import Owner, give_to
from idunno.sandbox.volumes.places import Places, Warn, code_refusal
from idunno.sandbox.volumes.replaced_links import WatchedLink, held

LINKS_MAX: Final = 40
TABLE_BYTES_MAX: Final = 1024 * 1024
NAMES_SHOWN: Final = 5
_ORIGINAL: Final = "idunno-original"
_SCRIPT: Final = re.compile(r"[\w./-]+\.(?:py|sh|R|js)\b")
_MODULE: Final = re.compile(r"(?<=-m )[\w.]+|[\w.]+(?=:[A-Za-z_])")


class ImageFiles:
    """The files of a container that has not started, below `root`. Methods raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def resolved(self, path: str | PurePosixPath) -> PurePosixPath:
        """Without links, which the kernel would resolve from our root. It need not exist."""
        done, pending, links = PurePosixPath("/"), list(reversed(str(path).split("/"))), 0
        while pending:
            name = pending.pop()
            done = done.parent if name == ".." else done / name
            if name not in ("", ".", "..") and self._below(done).is_symlink():
                if (links := links + 1) > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
                target = os.readlink(self._below(done))
                done = PurePosixPath("/") if target.startswith("/") else done.parent
                pending.extend(reversed(target.split("/")))
        return done

    def find(self, path: str | PurePosixPath) -> Path:
        return self._below(self.resolved(path))

    def account(self, user_and_group: str) -> tuple[Owner, str]:
        """The ids and the home of an image's USER."""
        user, _, group = user_and_group.partition(":")
        unlisted = ["", "", user or "0", "0", "", ""]
        _, _, user_id, group_id, _, home, *_ = self._row("/etc/passwd", user or "0", 6) or unlisted
        if group:
            group_id = (self._row("/etc/group", group, 3) or ["", "", group])[2]
        if not (user_id.isdecimal() and group_id.isdecimal()):
            raise OSError(f"its USER {user_and_group[:80]} is not in its /etc/passwd or /etc/group")
        return Owner(int(user_id), int(group_id)), home

    def _row(self, table: str, name_or_id: str, columns: int) -> list[str]:
        if not (path := self.find(table)).is_file():
            return []
        with path.open(errors="replace") as file:
            rows = [line.split(":") for line in file.read(TABLE_BYTES_MAX).splitlines()]
        return next((row for row in rows if len(row) >= columns and name_or_id in (row[0], row[2])), [])

    def _below(self, path: PurePosixPath) -> Path:
        return self._root / path.relative_to("/")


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
    """Call `fill` before the container is created, and `link` before it starts. Raises OSError."""

    def __init__(
        self,
        enclosure: Enclosure,
        volume: VolumeMount,
        image: ImageFiles,
        settings: creation.ImageSettings,
        variables: Mapping[str, str],
    ) -> None:
        self._enclosure, self._top = enclosure, Path(volume.files)
        self._image, self._discarded = image, volume.discarded
        user, home = self._image.account(settings.user)
        self._root_id = enclosure.users.root_id
        self._owner = Owner(self._root_id + user.user, self._root_id + user.group)
        self._working = self._image.resolved(settings.working_directory)
        self._home = self._image.resolved(variables.get("HOME") or settings.home or home or self._working)
        self._links: dict[PurePosixPath, Path] = {}
        self.targets = {self._target(path): path for path in volume.paths}

    def fill(self, command: Sequence[str], warn: Warn) -> list[str]:
        """Returns the options of `podman create`."""
        give_to(self._top, self._owner, self._root_id)
        self._top.chmod(0o777)  # as for a new folder in places.py
        places, code = Places(self._top, warn, self._set_owner), self._code(" ".join(command))
        options = []
        for target, path in sorted(self.targets.items()):
            if target.parent == target or any(file.is_relative_to(target) for file in code):
                raise code_refusal(path)
            place = places.prepare(path, self._image.find(target), self._spellings(target), self._takeover(target))
            source = VOLUME / place.path.relative_to(self._top)
            if ":" in f"{source}{target}":
                raise OSError(f"the volume path {path} leads to a name with a colon, which Podman cannot mount")
            if place.is_file:
                self._links[target] = place.path
            else:
                options.append(f"--volume={source}:{target}")
        return [*options, f"--volume={VOLUME}:{WHOLE}"] if self._links else options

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
        files = _files_of(self._enclosure, creation.NAME)
        return {
            str(target): WatchedLink(held(files.find(target.parent) / target.name), held(place), warn)
            for target, place in self._links.items()
        }

    def _takeover(self, target: PurePosixPath) -> Takeover | None:
        if not self._discarded:
            return None
        return Takeover.of(self._discarded, self._image.find("/"), target.relative_to("/"), is_whole=False)

    def _target(self, path: str) -> PurePosixPath:
        return self._image.resolved(self._home / path[2:] if path.startswith("~/") else self._working / path)

    def _spellings(self, target: PurePosixPath) -> list[str]:
        starts = {"": self._working, "~/": self._home}
        relative = [f"{prefix}{target.relative_to(one)}" for prefix, one in starts.items() if one in target.parents]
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
