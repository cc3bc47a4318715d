# The whole state machine as a stream of bytes, and back.
#
# Rule 1: Equal state machines give equal bytes. So each part gives its rows in an order that is
#         part of its state, never in that of a set. Pages are cut by the weight of their rows and
#         by their bytes, never by time.
# Rule 2: A snapshot carries its format, the state machine's version, a checksum for each page and
#         one for everything. If this version does not know every field of it, the snapshot is
#         refused, because a node must not go on with an incomplete state machine.
# Rule 3: No step is long. A page is a few ms of work. A file with many versions, or a job with many
#         tasks, is cut into several rows of the same name, which follow each other.
# Rule 4: All that is written can be read. A page that the reader would refuse ends the writing with
#         an error, and the log stays.
#
# Layout: the magic bytes, then pages. A page has a length (u32, big-endian), a CRC-32 of the rest
# (u32), and a MessagePack list [kind, [row, ...]]. The first page is the "head". The last is the
# "end": the number of rows before it, and the BLAKE3 of all bytes before it.
from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

import msgspec
from blake3 import blake3

from idunno.base.errors import Corrupt, DecodeError, Exhausted, Incompatible
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.configs import ConfigRecord
from idunno.coordinator.state_machine.schema.domains import CertificateRecord, DomainRecord, OrdersRecord
from idunno.coordinator.state_machine.schema.records import (
    STATE_MACHINE_VERSION,
    NodeRecord,
    NodeResources,
    OpenPut,
    Record,
    TokenRecord,
    UserRecord,
    check_not_too_old,
)
from idunno.coordinator.state_machine.schema.snapshot_rows import PAGE_WEIGHT, Row
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.coordinator.state_machine.state.audit_log import AuditRecord
from idunno.coordinator.state_machine.state.job_tasks import JobState
from idunno.coordinator.state_machine.state.leaps import Leaps
from idunno.coordinator.state_machine.state.ledger import LedgerState
from idunno.coordinator.state_machine.state.namespace_state import FileState, NamespaceState
from idunno.coordinator.state_machine.state.recent_requests import RecentState
from idunno.coordinator.state_machine.state.registry_state import ModelState, RegistryState
from idunno.coordinator.state_machine.state.roster import RosterState
from idunno.coordinator.state_machine.state.secrets import SecretRecord
from idunno.coordinator.state_machine.state.shares import ShareRecord
from idunno.coordinator.state_machine.state.trash import RetentionRule, TrashEntry
from idunno.coordinator.tables.in_slices import free

FORMAT: Final = 2
MAGIC: Final = b"idunno-machine\n"
PAGE_BYTES: Final = 1024 * 1024
"""A larger page is cut, unless it is a single row. The heaviest row is a model with a thousand
files."""
PAGE_BYTES_MAX: Final = 1024 * 1024 * 1024
"""The largest page that a reader accepts. It can only be a page with a single row."""

_PAGE: Final = struct.Struct(">II")
_ENCODER: Final = msgspec.msgpack.Encoder()


class Head(Record, frozen=True):
    format: int
    machine_version: int
    index: int  # the last entry that the snapshot includes
    now_ms: int
    leaps: Leaps = ()
    void_from_ms: int = 0


class End(Record, frozen=True):
    rows: int
    checksum: bytes


KINDS: Final[dict[str, type[Any]]] = {
    "head": Head,
    # Without the records that have rows of their own; the same holds for the other parts.
    "roster": RosterState,
    "node": NodeRecord,
    "resources": NodeResources,
    "user": UserRecord,
    "token": TokenRecord,
    "namespace": NamespaceState,
    "file": FileState,
    "tombstone": FileState,
    "put": OpenPut,
    "trash": TrashEntry,
    "retention": RetentionRule,
    "registry": RegistryState,
    "model": ModelState,
    "application": ApplicationRecord,
    "ledger": LedgerState,
    "job": JobState,
    "recent": RecentState,
    "answered": str,
    "share": ShareRecord,
    "audit": AuditRecord,
    "secret": SecretRecord,
    "config": ConfigRecord,
    "former-host": str,
    "volume": VolumeRecord,
    "volume-id": int,
    "deleted-volume": int,
    "certificate": CertificateRecord,
    "domain": DomainRecord,
    "orders": OrdersRecord,
    "end": End,
}
_DECODERS: Final = {kind: msgspec.msgpack.Decoder(list[row]) for kind, row in KINDS.items()}  # type: ignore[valid-type]
_PAGES: Final = msgspec.msgpack.Decoder(tuple[str, msgspec.Raw])


def encode(head: Head, rows: Iterable[Row], seen: Callable[[str, Any], None] | None = None) -> Iterator[bytes]:
    """The stream, page by page. `seen` is called with the kind and the record of every row."""
    hasher, count = blake3(MAGIC), 1
    first = _page("head", head)
    hasher.update(first)
    yield MAGIC + first
    kind, waiting, weight = "", list[Any](), 0
    for row_kind, record, row_weight in rows:
        if waiting and (row_kind != kind or weight + row_weight > PAGE_WEIGHT):
            for page in _pages(kind, waiting):
                hasher.update(page)
                yield page
            waiting, weight = [], 0
        kind = row_kind
        if seen is not None:
            seen(kind, record)
        waiting.append(record)
        weight += row_weight
        count += 1
    if waiting:
        for page in _pages(kind, waiting):
            hasher.update(page)
            yield page
    yield _page("end", End(count, hasher.digest()))


def _pages(kind: str, rows: list[Any]) -> Iterator[bytes]:
    """One page, or several if one would have more than PAGE_BYTES. Raises Exhausted for a row that
    no reader would accept."""
    body = _ENCODER.encode((kind, rows))
    if len(body) > PAGE_BYTES and len(rows) > 1:
        half = len(rows) // 2
        yield from _pages(kind, rows[:half])
        yield from _pages(kind, rows[half:])
        return
    if len(body) > PAGE_BYTES_MAX:
        raise Exhausted(f"a row of kind {kind} has {len(body)} bytes, a page of a snapshot at most {PAGE_BYTES_MAX}")
    yield _PAGE.pack(len(body), zlib.crc32(body)) + body


def _page(kind: str, row: Record) -> bytes:
    return next(_pages(kind, [row]))


class Reader:
    """Takes the stream in pieces of any size. `rows` holds the rows so far, by kind. They are
    complete after `finish`."""

    def __init__(self) -> None:
        self.head = Head(0, 0, 0, 0)
        self.rows: dict[str, list[Any]] = {kind: [] for kind in KINDS}
        self._waiting = bytearray()
        self._hasher = blake3()
        self._count, self._begun, self._ended = 0, False, False

    def feed(self, piece: bytes | memoryview) -> list[tuple[str, list[Any]]]:
        """Take a piece. Returns the pages that this piece completes. Raises Corrupt, DecodeError,
        Incompatible."""
        self._waiting += piece
        if not self._begun:
            if bytes(self._waiting[: len(MAGIC)]) != MAGIC[: len(self._waiting)]:
                raise DecodeError(f"{len(self._waiting)} bytes are not the beginning of a state machine snapshot")
            if len(self._waiting) < len(MAGIC):
                return []
            self._hasher.update(MAGIC)
            del self._waiting[: len(MAGIC)]
            self._begun = True
        pages, at = [], 0
        while len(self._waiting) - at >= _PAGE.size:
            length, checksum = _PAGE.unpack_from(self._waiting, at)
            if length > PAGE_BYTES_MAX:
                raise Corrupt(f"a page of the snapshot has {length} bytes: it is damaged")
            end = at + _PAGE.size + length
            if end > len(self._waiting):
                break
            whole = bytes(self._waiting[at:end])
            if zlib.crc32(memoryview(whole)[_PAGE.size :]) != checksum:
                raise Corrupt(f"a page of {length} bytes in the snapshot does not match its checksum")
            pages.append(self._take(whole))
            at = end
        del self._waiting[:at]
        return pages

    def _take(self, whole: bytes) -> tuple[str, list[Any]]:
        if self._ended:
            raise Corrupt("the snapshot goes on after its end")
        try:
            kind, raw = _PAGES.decode(memoryview(whole)[_PAGE.size :])
            if self._count == 0 and kind == "head":
                self._check_format(raw)
            rows: list[Any] = _DECODERS[kind].decode(raw)
        except KeyError:
            raise Incompatible(f"the snapshot has rows of kind {kind[:40]!r}: upgrade this idunno") from None
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise DecodeError(f"a page of the snapshot is not one that this version knows: {error}") from error
        if (self._count == 0) != (kind == "head"):
            raise DecodeError(f"a snapshot begins with its head, not with rows of kind {kind[:40]!r}")
        if kind == "end":
            if len(rows) != 1 or rows[0] != End(self._count, self._hasher.digest()):
                raise Corrupt(f"a snapshot of {self._count} rows does not match its checksum")
            self._ended = True
        else:
            self._count += len(rows)
            self._hasher.update(whole)
            self.rows[kind] += rows
        return kind, rows

    def _check_format(self, raw: msgspec.Raw) -> None:
        plain = msgspec.msgpack.decode(raw, type=list[dict[str, Any]])
        formats = [(row.get("format"), row.get("machine_version")) for row in plain]
        if (
            len(formats) != 1
            or formats[0][0] != FORMAT
            or not isinstance(formats[0][1], int)
            or formats[0][1] > STATE_MACHINE_VERSION
        ):
            raise Incompatible(
                f"the snapshot has (format, state machine version) {formats}, but this idunno reads "
                f"format {FORMAT} and state machine versions up to {STATE_MACHINE_VERSION}: upgrade it"
            )
        check_not_too_old(formats[0][1], "a snapshot")
        self.head = msgspec.msgpack.decode(raw, type=list[Head])[0]

    def finish(self) -> None:
        """Raises Corrupt when something is missing, DecodeError when everything is."""
        if not self._begun:
            raise DecodeError(f"{len(self._waiting)} bytes are not a state machine snapshot")
        if not self._ended or self._waiting:
            raise Corrupt(f"a snapshot ends after {self._count} rows, without its end")

    def free(self) -> None:
        """Free the rows in steps."""
        for rows in self.rows.values():
            free(rows)

    # -- the parts' states -------------------------------------------------------------------------

    def roster(self) -> RosterState:
        rows = self.rows
        return msgspec.structs.replace(
            self._one("roster", RosterState),
            nodes=tuple(rows["node"]),
            users=tuple(rows["user"]),
            tokens=tuple(rows["token"]),
            resources=tuple(rows["resources"]),
        )

    def namespace(self) -> NamespaceState:
        rows = self.rows
        return msgspec.structs.replace(
            self._one("namespace", NamespaceState),
            files=tuple(_joined(rows["file"], attrgetter("name"), "versions")),
            tombstones=tuple(rows["tombstone"]),
            puts=tuple(rows["put"]),
            trash=tuple(_joined(rows["trash"], attrgetter("entry"), "versions")),
            retention=tuple(rows["retention"]),
        )

    def registry(self) -> RegistryState:
        models = _joined(self.rows["model"], attrgetter("model"), "others")
        return msgspec.structs.replace(self._one("registry", RegistryState), models=tuple(models))

    def ledger(self) -> LedgerState:
        jobs = _joined(self.rows["job"], attrgetter("record.job"), "tasks")
        return msgspec.structs.replace(self._one("ledger", LedgerState), jobs=tuple(jobs))

    def recent(self) -> RecentState:
        return msgspec.structs.replace(self._one("recent", RecentState), answered=tuple(self.rows["answered"]))

    def _one[S: Record](self, kind: str, state: type[S]) -> S:
        rows = self.rows[kind]
        if len(rows) != 1 or not isinstance(rows[0], state):
            raise DecodeError(f"a snapshot has {len(rows)} rows of kind {kind}, not one")
        return rows[0]


def _joined(rows: list[Any], key: Callable[[Any], object], many: str) -> Iterator[Any]:
    """Put the rows together that were cut from one record."""
    for _, group in groupby(rows, key):
        parts = list(group)
        if len(parts) == 1:
            yield parts[0]
        else:
            yield msgspec.structs.replace(
                parts[0], **{many: tuple(item for part in parts for item in getattr(part, many))}
            )
