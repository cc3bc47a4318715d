"""What `COPY` puts into the layers of a written Dockerfile. The functions raise OSError."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Sequence

from blake3 import blake3

from idunno.models.fetched.archives import Added
from idunno.models.fetched.selection import folders_above, is_within
from idunno.models.kinds.digests import file_digest
from idunno.planner.builds.context import BuildContext
from idunno.planner.dockerfiles.parts import CodeCopy
from idunno.planner.dockerfiles.syntax import in_app


def entries_in(context: BuildContext, names: Sequence[str]) -> list[str]:
    """The named files, and all below the named folders, whose names end with "/"."""
    files = {name for name in names if not name.endswith("/")}
    folders = tuple("" if name == "./" else name for name in names if name.endswith("/"))
    return [name for name in context.entries if name in files or name.startswith(folders)]


def named_members(context: BuildContext, names: Sequence[str]) -> list[Added]:
    """COPY takes only the content of a named folder, so the folder gets the default mode."""
    return _with_folders([_member(context, name) for name in entries_in(context, names)])


def code_members(context: BuildContext, code: CodeCopy) -> list[Added]:
    if code.names:
        empty = [Added(_path_of(name)) for name in code.empty_folders]
        return _with_folders([*empty, *named_members(context, code.names)])
    without = {name.rstrip("/") for name in code.without}
    return _with_folders([_member(context, name) for name in context.entries if not is_within(name, without)])


def content_key(members: Sequence[Added]) -> str:
    """The same for the same files and modes. It ignores times, which differ between checkouts."""
    hasher = blake3()
    for one in members:
        hasher.update(ascii((one.path, one.mode, one.link, one.content and file_digest(one.content))).encode())
    return hasher.hexdigest(16)


def _path_of(name: str) -> str:
    return in_app(name).lstrip("/")


def _member(context: BuildContext, name: str) -> Added:
    """It keeps its time, from which servers tell browsers that a static file has changed."""
    status, path = context.entries[name], _path_of(name)
    mode, modified_s = stat.S_IMODE(status.st_mode), int(status.st_mtime)
    if stat.S_ISDIR(status.st_mode):
        return Added(path, mode=mode, modified_s=modified_s)
    if stat.S_ISLNK(status.st_mode):
        return Added(path, link=os.readlink(context.root / name), mode=0o777, modified_s=modified_s)
    return Added(path, context.root / name, status.st_size, mode=mode, modified_s=modified_s)


def _with_folders(members: Sequence[Added]) -> list[Added]:
    parents = {posixpath.dirname(one.path) for one in members}
    folders = {_path_of(""), *parents, *(folder for path in parents for folder in folders_above(path))}
    by_path = {path: Added(path) for path in folders} | {one.path: one for one in members}
    return [by_path[path] for path in sorted(by_path)]
