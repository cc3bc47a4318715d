# The directory of an `idunno up`, and the nodes in it.
#
# Rule: only one `up` at a time works on a directory. A second one would take the cluster that the
#       first is making for an interrupted one.
from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.os_errors import exists, is_dir, is_symlink
from idunno.node.directory.identity import IDENTITY_FILE, MADE, UP_FILE, running_pid

UNFINISHED_FILE: Final = "up.unfinished"
"""This file exists while a cluster is being made. It is durably removed before the first process of
the cluster starts."""
RESTARTER_FILE: Final = "restarter.pid"
"""The process of `up --restart` holds a lock on this file."""


@contextlib.contextmanager
def exclusive(directory: Path) -> Iterator[None]:
    """Keep other commands from working on `directory`.

    Raises Conflict, InvalidArgument if `directory` is not a directory, OSError.
    """
    if exists(directory) and not is_dir(directory):
        raise InvalidArgument(f"{directory} is a file: choose another --dir")
    new = not exists(directory)
    directory.mkdir(parents=True, exist_ok=True)
    held = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Conflict(f"another `idunno up` is working on {directory}: wait until it is done") from None
        yield
    except BaseException:
        if new:
            with contextlib.suppress(OSError):  # if it holds something already, it stays
                directory.rmdir()
        raise
    finally:
        os.close(held)


def existing_nodes(directory: Path) -> list[Path]:
    """The node directories n1, n2, ... of an `up`, in the order of their numbers."""
    found = [path for path in directory.glob("n*") if path.name[1:].isdigit() and exists(path / IDENTITY_FILE)]
    return sorted(found, key=lambda path: int(path.name[1:]))


def half_made(directory: Path) -> frozenset[str]:
    """The directory names of the nodes that an interrupted `up` was making.

    A directory that also holds something else is left out: it has been used since.
    """
    try:
        names = (directory / UNFINISHED_FILE).read_text().split()
    except FileNotFoundError, NotADirectoryError, UnicodeDecodeError:
        return frozenset()
    return frozenset(name for name in names if re.fullmatch("n[0-9]+", name) and _is_ours(directory / name))


def _is_ours(node: Path) -> bool:
    """Whether the directory holds only files that `make_cluster` makes, perhaps not all of them."""
    return is_dir(node) and all(path.name.removesuffix(".new") in MADE for path in entries(node))


def entries(directory: Path) -> list[Path]:
    """The entries of a directory, except the `lost+found` that a file system mounted there has."""
    return [path for path in directory.iterdir() if path.name != "lost+found"]


def empty_directory(directory: Path) -> None:
    """Empty the directory but keep it, because it may be a mount point.

    The identity file goes last, so that an interrupted run can be found and finished.
    """
    from idunno.sandbox.containers.podman import remove_all  # it would slow every `up`

    remove_all(directory)
    for path in sorted(entries(directory), key=lambda path: path.name == IDENTITY_FILE):
        if is_dir(path) and not is_symlink(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def check_cluster(directory: Path) -> None:
    """Raises InvalidArgument if `directory` does not hold a cluster of `up`."""
    pid = running_pid(directory)
    check_no_node(directory, f"`kill {pid}` stops it" if pid is not None else "Ctrl-C stops it where it runs")
    if not is_dir(directory) or not (
        existing_nodes(directory) or exists(directory / UNFINISHED_FILE) or exists(directory / UP_FILE)
    ):
        raise InvalidArgument(f"{directory} does not contain a cluster of `idunno up`")


def check_no_node(directory: Path, step: str) -> None:
    """Raises InvalidArgument for the directory of one node: `up` and `down` act on clusters."""
    if not exists(directory / IDENTITY_FILE):
        return
    if exists(directory.parent / UP_FILE):
        raise InvalidArgument(
            f"{directory} is one node of a cluster: specify the whole cluster with --dir {directory.parent}"
        )
    raise InvalidArgument(f"{directory} is one node, not a cluster of `idunno up`: {step}")
