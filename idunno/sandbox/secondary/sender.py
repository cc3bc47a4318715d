"""The process on a volume's holder that serves its mounts, and streams their changes (messages.py).

Rule 1: It has one thread for the files, so the stream has their changes in the disk's order.
Rule 2: The fill pauses while files move outside the mount: from PROCESS to LENT, and from the
        end of the mount to REST.
Rule 3: If a change cannot be followed, the stream breaks, and none begins until the files are
        compared again. The app goes on.
"""

from __future__ import annotations

import os
import selectors
import socket
import sys
import time
from collections.abc import Collection
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from idunno.base.open_files import raise_limit
from idunno.ipc.parent import die_with
from idunno.sandbox.child.confine import confine_files
from idunno.sandbox.containers.users import new_users
from idunno.sandbox.fuse.filesystem import Filesystem
from idunno.sandbox.kept.moving import opened, opened_path
from idunno.sandbox.kept.names import below
from idunno.sandbox.secondary import messages
from idunno.sandbox.secondary.comparing import compare
from idunno.sandbox.secondary.following import Follower
from idunno.sandbox.secondary.locations import LentLayer, Locations
from idunno.sandbox.secondary.messages import Offer
from idunno.sandbox.secondary.replica import Replica
from idunno.sandbox.secondary.stream import Stream
from idunno.sandbox.secondary.tracking import Tracker
from idunno.sandbox.volumes.layout import CONTAINERS, DISCARDED, FILES, SANDBOXES

PROGRESS_S: Final = 1.0


class Sender:
    """`files`: the descriptor of the volume's FILES. `root_id`: see `owners.in_container`."""

    def __init__(self, node: socket.socket, volume: Path, files: int, root_id: int | None) -> None:
        self._node, self.volume, self.selector = node, volume, selectors.EpollSelector()
        self.stream = Stream(self.selector, self._on_filled, self._on_broken)
        self.locations = Locations(files)
        self.replica = Replica(self.stream, self.locations, root_id)
        self._mount: Mount | None = None
        self._may_fill, self._fault = False, ""  # rules 2 and 3
        self._progress_s, self._has_node = 0.0, True
        self.selector.register(node, selectors.EVENT_READ, self._on_message)

    def run(self) -> None:
        """Returns when the node has closed its socket."""
        select, tick = self.selector.select, self.stream.tick
        while self._has_node:
            is_filling = self.replica.unsent is not None and self._fill()
            due_s = tick()
            for key, _ in select(0 if is_filling and self.stream.has_room else due_s):
                key.data()

    def compare(self, written: Collection[int] = ()) -> bool:
        """Returns whether it has worked."""
        with self.stream.atomic():
            try:
                compare(self.replica, self.locations, written)
            except OSError as error:
                self.on_error(error)
            else:
                self._may_fill, self._fault = True, ""
        return not self._fault

    def on_error(self, error: OSError) -> None:
        self._fault = f"its files cannot be followed: {error.strerror or error}"
        self.stream.fail(self._fault)
        self.replica.end_fill()
        if self._mount is not None:
            self._mount.stop_following()

    def end_mount(self) -> None:
        if self._mount is not None:
            self._mount.close()
        self._mount, self.locations.lent, self._may_fill = None, None, False

    def _on_message(self) -> None:
        message, descriptor = messages.receive(self._node)
        link = None if descriptor is None else socket.socket(fileno=descriptor)
        match message:
            case []:
                self._has_node = False
            case [messages.PAIR, key] if link is not None:
                self._pair(link, bytes.fromhex(key))
            case [messages.ALONE]:
                self.replica.end_fill()
                self.stream.close()
                self._tell(messages.ALONE)
            case [messages.GATE] if link is not None:
                self.stream.add_gate(link)
            case [messages.PROCESS, waits_in_sync] if link is not None:
                self.end_mount()
                self._mount = Mount(self, link, waits_in_sync=waits_in_sync)
            case [messages.LOADED]:
                if self._mount is not None:
                    self._mount.on_loaded()
                self._tell(messages.LOADED)
            case [messages.REST]:
                self._rest()
            case _:
                raise ValueError(f"the node has sent {message[0]!r}")

    def _pair(self, link: socket.socket, key: bytes) -> None:
        self.stream.open(link, key)
        self.replica.begin_fill()
        self._tell_progress()
        if self._fault:
            self.stream.fail(self._fault)
            self.replica.end_fill()

    def _rest(self) -> None:
        self.end_mount()
        if self.compare() and self.stream.is_open and self.replica.unsent is None:
            self.stream.when_safe(lambda: self._tell(messages.RESTED, self.stream.is_open))
        else:
            self._tell(messages.RESTED, False)

    def _fill(self) -> bool:
        """Returns whether there is more to do."""
        if not (self._may_fill and self.stream.is_open):
            return False
        try:
            is_done = self.replica.fill()
        except OSError as error:
            self.stream.fail(f"its files cannot be sent: {error.strerror or error}")
            self.replica.end_fill()
            return False
        if is_done:
            self.stream.end_fill()
        elif time.monotonic() > self._progress_s + PROGRESS_S:
            self._tell_progress()
        return not is_done

    def _tell_progress(self) -> None:
        self._progress_s = time.monotonic()
        self._tell(messages.FILLING, self.replica.filled, self.replica.filled + (self.replica.unsent or 0))

    def _on_filled(self) -> None:
        self._tell(messages.FILLED)

    def _on_broken(self, why: str) -> None:
        self.replica.end_fill()
        self._tell(messages.BROKEN, why)

    def _tell(self, *message: object) -> None:
        messages.send(self._node, *message)


class Mount:
    """That of one process. `link` leads to its launcher, and later to its own, untrusted code."""

    def __init__(self, sender: Sender, link: socket.socket, *, waits_in_sync: bool) -> None:
        self._sender, self._link, self._waits_in_sync = sender, link, waits_in_sync
        self._held, self._listening = ExitStack(), ExitStack()
        self._held.enter_context(self._listening)
        self._listening.enter_context(link)
        sender.selector.register(link, selectors.EVENT_READ, self._on_message)
        self._listening.callback(sender.selector.unregister, link)
        self._follower: Follower | None = None

    def on_loaded(self) -> None:
        if self._follower is not None:
            self._follower.on_loaded()

    def stop_following(self) -> None:
        if self._follower is not None:
            self._follower.tracker = None

    def close(self) -> None:
        self._held.close()

    def _on_message(self) -> None:
        if self._link.fileno() < 0:  # it was closed in this round of the loop
            return
        try:
            message, device = messages.receive(self._link)
        except OSError, ValueError, RecursionError:  # the process has died, or its start fails without an echo
            message, device = [], None
        match message:
            case [messages.MOUNTED, offer] if device is not None and self._follower is None:
                self._serve(Offer(*offer), device)
                return
            case [messages.LENT] if self._follower is not None:
                self._follow(self._follower)
                with suppress(ConnectionError):  # likewise
                    messages.send(self._link, messages.LENT)
        self._listening.close()

    def _serve(self, offer: Offer, device: int) -> None:
        sender, held = self._sender, self._held
        exports = {path: held.enter_context(opened_path(folder)) for path, folder in offer.exports.items()}
        top, inner = next(
            (top, rest) for path, top in exports.items() if (rest := below(offer.layer, path)) is not None
        )
        self._root = held.enter_context(opened(top, inner))
        self._follower = Follower(
            offer, sender.replica, sender.stream, sender.on_error, waits_in_sync=self._waits_in_sync
        )
        self._filesystem = Filesystem(
            device,
            sender.selector,
            exports,
            offer.mount_points,
            self._follower,
            sender.end_mount,
            has_xattrs=offer.has_xattrs,
            overlaid=offer.overlaid,
        )
        held.callback(self._filesystem.close)

    def _follow(self, follower: Follower) -> None:
        sender = self._sender
        self._filesystem.begin_caching()
        try:
            lent = sender.locations.lent = LentLayer(sender.volume, self._root)
            if sender.compare(follower.written_early):
                follower.tracker = Tracker(sender.replica, sender.locations, lent)
        except OSError as error:
            sender.on_error(error)


def main(parent: str, folder: str, has_subordinate_ids: str) -> None:
    try:
        root_id = new_users().root_id if has_subordinate_ids else None
        die_with(int(parent))
        raise_limit()
        os.umask(0)
        volume = Path(folder)
        of_processes = [volume.parents[1] / name for name in (SANDBOXES, CONTAINERS, DISCARDED)]
        for path in of_processes:
            path.mkdir(0o700, exist_ok=True)
        confine_files([folder, *map(str, of_processes)])
        with opened_path(volume / FILES) as files:
            Sender(socket.socket(fileno=0), volume, files, root_id).run()
    except OSError as error:
        sys.exit(error.strerror or str(error))
