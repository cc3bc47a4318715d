"""The process with which probe.py tries a mount. It takes the steps of a real start, with a child
in the place of the sender, and exits with the first error."""

from __future__ import annotations

import os
import selectors
import socket
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from idunno.ipc.parent import die_with
from idunno.sandbox import namespaces
from idunno.sandbox.fuse import handover, in_sandbox
from idunno.sandbox.fuse.filesystem import Filesystem
from idunno.sandbox.fuse.observer import Observer
from idunno.sandbox.volumes.layout import FILES, GIVEN, OWN, SANDBOXES, VOLUMES


def serve(link: socket.socket) -> None:
    """As a sender without a secondary. Returns when the mount has ended, or was never made."""
    message, device = handover.receive(link)
    if device is None:
        return
    offer, selector, has_ended = handover.Offer(*message[1]), selectors.DefaultSelector(), list[bool]()
    exports = {name: os.open(path, os.O_PATH) for name, path in offer.exports.items()}
    filesystem = Filesystem(device, selector, exports, offer.mount_points, Observer(), lambda: has_ended.append(True))

    def on_lent() -> None:
        selector.unregister(link)
        if handover.receive(link)[0]:
            filesystem.begin_caching()
            handover.send(link, handover.LENT)

    selector.register(link, selectors.EVENT_READ, on_lent)
    while not has_ended:
        for key, _ in selector.select():
            key.data()


def _fork(work: Callable[[], None]) -> int:
    """Returns the pid of the child that does it."""
    parent = os.getpid()
    if child := os.fork():
        return child
    try:
        die_with(parent)
        work()
        os._exit(0)
    except Exception as error:  # noqa: BLE001 - it becomes the reason that the probe gives
        os.write(2, f"{error if isinstance(error, OSError) else repr(error)}\n".encode())
    finally:
        os._exit(1)


def _begin_serving() -> int:
    """Returns a descriptor as in VolumeMount."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        _fork(lambda: serve(theirs))
    return ours.detach()


def _try_sandbox() -> None:
    # It is in memory, because another user may run `idunno doctor` for a stopped node.
    with tempfile.TemporaryDirectory(prefix="idunno-", dir="/dev/shm") as parent:
        directory = Path(parent, "node")
        own, files = directory / SANDBOXES / "trial" / OWN, directory / VOLUMES / "trial" / FILES
        for folder in (own, own.with_name(GIVEN), files):
            folder.mkdir(parents=True)
        # Afterwards, this process could not remove the folders from below the mount.
        _, status = os.waitpid(_fork(lambda: _use_mount(directory, own, files)), 0)
    sys.exit(bool(status))


def _use_mount(directory: Path, own: Path, files: Path) -> None:
    sender = _begin_serving()
    with namespaces.own_mounts():
        in_sandbox.enter(sender, str(directory), str(own), str(files))
    in_sandbox.on_lent()
    (own / "new").write_bytes(b"new")
    (own / "new").rename(files / "kept")


def _try_container(parent: int, scratch: str) -> None:
    from idunno.sandbox.containers import commands, creation  # they would slow the other trial
    from idunno.sandbox.containers.enclosure import VOLUME
    from idunno.sandbox.containers.users import new_users

    users = new_users()
    die_with(parent)  # again, since other rights may cancel it
    sender = _begin_serving()
    try:
        with creation.enclosure_for(users, scratch) as enclosure:
            (files := Path(scratch, FILES)).mkdir()
            enclosure.path(VOLUME).mkdir()
            commands.try_container(enclosure, scratch, lambda root: creation.cover(enclosure, root, files, sender))
    finally:
        commands.remove_folder(scratch)


def main(parent: str, scratch: str) -> None:
    """`scratch`: as in `Podman.new_scratch`; "": it tries a sandbox."""
    try:
        die_with(int(parent))
        if scratch:
            _try_container(int(parent), scratch)
        else:
            _try_sandbox()
    except OSError as error:
        sys.exit(str(error))
