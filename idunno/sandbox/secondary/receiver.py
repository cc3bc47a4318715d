"""The helper process that keeps a secondary's folder current. messages.py has what it hears from
its node, and says.

It applies only whole transactions, so after the loss of the holder at any moment, the folder is as
the holder's was at an earlier one. Its reasons name no file, since a name may be anybody's data.
"""

from __future__ import annotations

import errno
import select
import socket
import sys

from idunno.base.errors import Corrupt
from idunno.ipc.parent import die_with
from idunno.sandbox.child.confine import confine_files
from idunno.sandbox.secondary import leases, link, messages
from idunno.sandbox.secondary.applier import Applier
from idunno.sandbox.secondary.disk import Disk, Spool
from idunno.sandbox.secondary.link import BATCH, BATCH_BYTES_MAX, Link, now_ns


class Receiver:
    """It serves one stream. `root_id`: as in `owners.in_container`."""

    def __init__(self, node: socket.socket, disk: Disk, root_id: int | None) -> None:
        self._node, self._disk, self._applier = node, disk, Applier(disk, root_id)
        self._end = leases.SecondaryEnd(now_ns())
        self._link: Link | None = None
        self._spool: Spool | None = None
        self._is_silent = False
        self._why_broken = ""
        self._poll = select.poll()
        self._poll.register(node, select.POLLIN)

    def run(self) -> None:
        """Until the node closes its socket."""
        try:
            while self._serve():
                if self._link is not None and not self._is_silent and now_ns() >= self._end.silent_ns:
                    self._set_silent(True)
        except ConnectionError:
            return  # the node has closed it with messages unread
        finally:
            self._disconnect()
            self._applier.close()

    def _serve(self) -> bool:
        """One round. Returns False at the end."""
        is_timed = self._link is not None and not self._is_silent
        ready = self._poll.poll(max(0, self._end.silent_ns - now_ns()) / 1e6 if is_timed else None)
        for descriptor, _ in ready:
            if descriptor != self._node.fileno():
                self._exchange()
            elif not self._hear_node():
                return False
        return True

    def _hear_node(self) -> bool:
        message, descriptor = messages.receive(self._node)
        match message:
            case [messages.PAIR, str(key)] if descriptor is not None:
                self._pair(socket.socket(fileno=descriptor), bytes.fromhex(key))
            case [messages.STOP]:
                self._stop()
            case []:
                return False
            case _:
                raise ValueError(f"the node's message {message[0]!r} is unknown")
        return True

    def _pair(self, connected: socket.socket, key: bytes) -> None:
        self._end.heard(now_ns())
        try:
            self._link = Link(connected, key, is_sender=False)
        except OSError:
            connected.close()
            self._set_silent(True)
        else:
            self._watch(self._link)

    def _stop(self) -> None:
        lease_end_ns = self._end.stop()
        self._disconnect()
        if not self._why_broken:
            try:
                self._drop_spool()
                self._disk.finish()
            except OSError as error:
                self._why_broken = _why_failed(error)
        if self._why_broken:
            messages.send(self._node, messages.BROKEN, self._why_broken)
        else:
            messages.send(self._node, messages.STOPPED, lease_end_ns)

    def _exchange(self) -> None:
        if (open_link := self._link) is None:
            return
        try:
            if open_link.unsent:
                open_link.flush()
            else:  # a sender that reads no responses gets no more of them
                open_link.receive()
        except OSError:
            self._disconnect()
            self._set_silent(True)
            return
        try:
            self._take_batches(open_link.received)
        except (OSError, Corrupt) as error:
            self._break(error)
        if self._link is not None:
            self._watch(self._link)

    def _take_batches(self, received: bytearray) -> None:
        count = 0
        while len(received) >= BATCH.size:
            length, is_applied = BATCH.unpack_from(received)
            if length > BATCH_BYTES_MAX:
                raise Corrupt("a batch is too large")
            if len(received) < (end := BATCH.size + length):
                break
            self._take(memoryview(received[BATCH.size : end]), is_applied)
            del received[:end]
            count += 1
            if self._end.grant(now_ns()):
                self._respond(link.ACKNOWLEDGED)
        if count and self._link is not None:
            self._set_silent(False)

    def _take(self, batch: memoryview, is_applied: bool) -> None:
        if is_applied:
            if self._spool is not None:
                for earlier in self._spool.batches():
                    self._applier.apply(earlier)
                    self._respond(link.BUSY)
                self._drop_spool()
            self._applier.apply(batch)
        elif batch:
            self._spool = self._spool or Spool(self._disk)
            self._spool.add(batch)

    def _drop_spool(self) -> None:
        if self._spool is not None:
            self._spool.discard()
            self._spool = None

    def _respond(self, response: int) -> None:
        """The loss of the connection must not interrupt a transaction."""
        if self._link is None:
            return
        try:
            self._link.send(bytes([response]))
        except OSError:
            self._disconnect()
            self._set_silent(True)

    def _break(self, error: OSError | Corrupt) -> None:
        self._why_broken = _why_failed(error)
        self._respond(link.FULL if _is_full(error) else link.FAILED)
        self._disconnect()
        messages.send(self._node, messages.BROKEN, self._why_broken)

    def _set_silent(self, is_silent: bool) -> None:
        if is_silent != self._is_silent and not self._why_broken:
            self._is_silent = is_silent
            messages.send(self._node, messages.SILENT if is_silent else messages.HEARD)

    def _watch(self, open_link: Link) -> None:
        self._poll.register(open_link.socket, select.POLLOUT if open_link.unsent else select.POLLIN)

    def _disconnect(self) -> None:
        if self._link is not None:
            self._poll.unregister(self._link.socket)
            self._link.socket.close()
            self._link = None


def _is_full(error: OSError | Corrupt) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def _why_failed(error: OSError | Corrupt) -> str:
    if _is_full(error):
        return "its disk is nearly full"
    if isinstance(error, OSError):
        return f"it could not apply a change ({error.strerror})"
    return f"the holder's stream is invalid: {error}"


def main(parent: str, folder: str, has_subordinate_ids: str) -> None:
    try:
        root_id = None
        if has_subordinate_ids:
            from idunno.sandbox.containers.users import new_users  # it would slow the start of the others

            root_id = new_users().root_id
        die_with(int(parent))
        confine_files([folder])
        Receiver(socket.socket(fileno=sys.stdin.fileno()), Disk(folder), root_id).run()
    except OSError as error:
        sys.exit(error.strerror or str(error))
