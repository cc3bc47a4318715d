# The files: names, versions, open puts. It holds no contents, and not where blocks are.
#
# Rule 1: The version numbers of a name only rise, also after a delete. So "version 3" means one
#         content for ever.
# Rule 2: What a put made can be found by the put's id, so a retry gets the same version. A deleted
#         file leaves a tombstone with the request of the delete. Tombstones and files also remember
#         the last puts whose versions are gone.
# Rule 3: An open put ends only by a commit or by an abort that is in the log. After that a commit
#         is refused.
# Rule 4: Deleted files stay in the trash (trash.py) until they are purged. Files with the system's
#         own names are gone at once.
# Rule 5: Every method either raises and has changed nothing, or has done all of it.
from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain, islice, pairwise, takewhile
from typing import Final

import msgspec

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import check_file_name
from idunno.coordinator.state_machine.schema.commands import BeginPut, CommitPut, PutSmall
from idunno.coordinator.state_machine.schema.names import SYSTEM, behind, check_request
from idunno.coordinator.state_machine.schema.records import Block, OpenPut, VersionRecord, not_after
from idunno.coordinator.state_machine.schema.results import Done, FileGone, PutDone, PutOpen
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.state import version_list
from idunno.coordinator.state_machine.state.block_checks import check_blocks, small_block
from idunno.coordinator.state_machine.state.namespace_state import (
    Deletion,
    File,
    FileState,
    GoneVersion,
    NamespaceState,
    gone_version,
    rows_of,
)
from idunno.coordinator.state_machine.state.trash import Retention, Trash, TrashEntry
from idunno.coordinator.state_machine.state.usage import Usage
from idunno.coordinator.tables.in_slices import free
from idunno.coordinator.tables.insertion_ordered import InsertionOrdered
from idunno.coordinator.tables.sorted_names import OrderedNames

OPEN_PUTS_MAX: Final = 10_000
OWNER_OPEN_PUTS_MAX: Final = 2_000
"""The limit of open puts per user or node, so that it cannot block the others' uploads."""
TOMBSTONES_MAX: Final = 1_000_000
"""How many deleted names keep their version counter. Beyond this, the oldest is evicted, and would
start at version 1 again."""
GONE_PUTS_KEPT: Final = 64
"""How many put ids a name remembers after their versions are gone. This exceeds the number of puts
and deletes that can happen while a client retries a put."""

RETRY_WINDOW_MS: Final = 86_400_000
"""No client retries a put after a day, because the put is aborted by then. The trash is usually
purged later than that, and then nothing is remembered."""


class Namespace:
    def __init__(self, state: NamespaceState | None = None) -> None:
        state = state if state is not None else NamespaceState()
        self._captures = 0
        self._files = InsertionOrdered[str, File]()
        self._tombstones = InsertionOrdered[str, File]()
        self._names = OrderedNames([file.name for file in state.files])
        self._puts: dict[str, OpenPut] = {}
        self._puts_per_owner: dict[str, int] = {}  # by owner
        for put in state.puts:
            self._open(put)
        self.trash = Trash(state.trash, state.trash_last)
        self.retention = Retention(state.retention)
        # put -> name, version; also for versions that are in the trash or deleted
        expired = (entry for entry in self.trash.entries.values() if entry.expired)
        self._put_versions = {
            record.request: (entry.name, record.version) for entry in expired for record in entry.versions
        }
        for kept, table in ((state.files, self._files), (state.tombstones, self._tombstones)):
            for file in kept:
                table[file.name] = File(file.last, version_list.of(file.versions), file.deletion)
                for before in file.deletion.puts if file.deletion is not None else ():
                    self._put_versions[before.put] = (file.name, before.version)
                for record in file.versions:
                    self._put_versions[record.request] = (file.name, record.version)
        self._put_versions.pop("", None)
        self.usage = Usage()
        for stored in chain[FileState | TrashEntry](state.files, state.trash):
            self.usage.count(stored.name, stored.versions, 1)
        # Files outside .idunno/
        self.files = sum(not name.startswith(SYSTEM) for name in self._names)

    def free(self) -> None:
        """Free the memory in steps, when nothing uses this namespace any more."""
        self._files.free()
        self._tombstones.free()
        self.trash.entries.free()
        free(self._put_versions)
        self._names.free()

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        self._captures += 1
        empty = NamespaceState(trash_last=self.trash.last)
        return rows_of(
            empty,
            self._files.capture(),
            self._tombstones.capture(),
            list(self._puts.values()),
            self.trash.entries.capture(),
            self.retention.rules(),
        )

    def _writable(self, table: InsertionOrdered[str, File], name: str) -> File:
        """The file, copied first if a snapshot in progress refers to it."""
        file = table[name]
        if file.captures != self._captures:
            file = table[name] = File(file.last, file.versions, file.deletion, self._captures)
        return file

    def set_time_back(self, to_ms: int) -> None:
        """State machine time is set back to `to_ms`. Versions that were made later count as made at
        that time, and keep their order."""
        for table in (self._files, self._tombstones):
            late = [name for name, file in table.items() if _last_change_ms(file) > to_ms]
            for name in late:
                file = self._writable(table, name)
                file.versions = version_list.of(not_after(record, to_ms) for record in file.versions)
                if file.deletion is not None:
                    puts = tuple(not_after(put, to_ms) for put in file.deletion.puts)
                    file.deletion = msgspec.structs.replace(not_after(file.deletion, to_ms), puts=puts)
        self._puts = {name: not_after(put, to_ms) for name, put in self._puts.items()}
        self.trash.set_time_back(to_ms)

    # -- reading -----------------------------------------------------------------------------------

    def find(self, name: str) -> VersionRecord | None:
        """The current version."""
        file = self._files.get(name)
        return file.versions[-1] if file is not None else None

    def latest(self, name: str) -> VersionRecord:
        """Raises NotFound."""
        return self._file(name).versions[-1]

    def version(self, name: str, version: int) -> VersionRecord:
        """Raises NotFound."""
        file = self._file(name)
        at = bisect_left(file.versions, version, key=lambda record: record.version)
        if at == len(file.versions) or file.versions[at].version != version:
            there = f"{file.versions[0].version} to {file.versions[-1].version}"
            raise NotFound(f"{name} has no version {version}; it has {there}; see `idunno versions {name}`")
        return file.versions[at]

    def as_of(self, name: str, at_ms: int) -> VersionRecord:
        """The version that was current at that state machine time. Raises NotFound, also when the
        current version may have been one that is gone."""
        file = self._file(name)
        at = bisect_right(file.versions, at_ms, key=lambda record: record.created_ms)
        if at == 0:
            raise NotFound(f"{name} has no version that old; see `idunno versions {name}`")
        found = file.versions[at - 1]
        if at < len(file.versions):
            last_gone = file.versions[at].version - 1
        else:  # no version newer than the current one has gone since the last delete
            last_gone = file.last if file.deletion is not None and at_ms < file.deletion.deleted_ms else 0
        if found.version < last_gone and not at_ms < self._creation_ms(name, file, found.version + 1):
            first_gone = found.version + 1
            gone = f"version {first_gone}" if first_gone == last_gone else f"versions {first_gone} to {last_gone}"
            raise NotFound(
                f"what was current then may be deleted: {name} had {gone} after version "
                f"{found.version}; see `idunno versions {name}` and `idunno trash ls {name}`"
            )
        return found

    def _creation_ms(self, name: str, file: File, version: int) -> int:
        """The creation time of a version that the file no longer has; 0 if unknown."""
        trash = (record for entry in self.trash.of(name) for record in entry.versions)
        known = chain[VersionRecord | GoneVersion](trash, file.deletion.puts if file.deletion is not None else ())
        return next((gone.created_ms for gone in known if gone.version == version), 0)

    def last(self, name: str, count: int, before: int | None = None) -> tuple[VersionRecord, ...]:
        """The last `count` versions, newest first. `before`: only versions below that number.
        Raises NotFound."""
        versions = self._file(name).versions
        end = len(versions) if before is None else bisect_left(versions, before, key=lambda record: record.version)
        return tuple(versions[max(0, end - count) : end][::-1])

    def history(self, name: str) -> Sequence[VersionRecord]:
        """All present versions, ascending; () when there is no such file."""
        file = self._files.get(name)
        return file.versions if file is not None else ()

    def names(self, prefix: str, after: str, limit: int, *, system: bool = False) -> tuple[list[str], bool]:
        """Up to `limit` names with that prefix that are greater than `after`, sorted; and whether
        there are more.

        The system's own files are left out unless `system` is set or the prefix lies within them.
        """
        begin = max(prefix, after + "\0")  # the smallest string that is greater than `after`
        if system or prefix.startswith(SYSTEM):
            names = self._names.span(begin)
        else:
            names = chain(self._names.span(begin, SYSTEM), self._names.span(max(begin, behind(SYSTEM))))
        found = list(islice(takewhile(lambda name: name.startswith(prefix), names), limit + 1))
        return found[:limit], len(found) > limit

    def each(self) -> Iterator[tuple[str, VersionRecord]]:
        """Every version of every file with its name, the system's own files included. Do not hold
        the iterator across awaits."""
        for name in self._names:
            for record in self._files[name].versions:
                yield name, record

    def open_put(self, put: str) -> OpenPut | None:
        return self._puts.get(put)

    def is_open(self, put: str) -> bool:
        return put in self._puts

    def puts(self) -> list[str]:
        """The ids of the open puts, oldest first."""
        return list(self._puts)

    def open_puts(self) -> list[OpenPut]:
        """The open puts, oldest first."""
        return list(self._puts.values())

    def made(self, put: str) -> tuple[str, int] | None:
        """The name and version that a put made, also if the version was deleted since."""
        return self._put_versions.get(put)

    def _file(self, name: str) -> File:
        file = self._files.get(name)
        if file is None:
            raise NotFound(f"there is no file {name[:200]!r}; see `idunno ls`")
        return file

    # -- puts --------------------------------------------------------------------------------------

    def begin(self, command: BeginPut, owner: str, now_ms: int) -> PutOpen:
        made = self._version_of_put(command.put, command.name, owner)
        if made is not None:
            return PutOpen(command.put, command.name, made)
        open_put = self._puts.get(command.put)
        if open_put is not None:
            if (open_put.name, open_put.owner) != (command.name, owner):
                raise Conflict(f"put {command.put} is open already for {open_put.name}; a new put needs a new id")
            return PutOpen(command.put, command.name)
        check_request("put", command.put)
        check_file_name(command.name, system=True)
        self._check_expected(command.name, command.if_version)
        if len(self._puts) >= OPEN_PUTS_MAX:
            raise Exhausted(f"{OPEN_PUTS_MAX} puts are open, which is the limit; try again when some have ended")
        if self._puts_per_owner.get(owner, 0) >= OWNER_OPEN_PUTS_MAX:
            raise Exhausted(
                f"{OWNER_OPEN_PUTS_MAX} puts of {owner} are open, which is the limit for a user; "
                "end some, or wait: abandoned ones are aborted after an hour"
            )
        self._open(OpenPut(command.put, command.name, owner, now_ms, command.if_version, command.node))
        return PutOpen(command.put, command.name)

    def commit(self, command: CommitPut, owner: str, now_ms: int, kept_owner: str = "") -> PutDone:
        """`owner`: the actor that commits. The version belongs to `kept_owner`, or else to the
        actor that began the put."""
        open_put = self._puts.get(command.put)
        if open_put is None:
            made = self._version_of_put(command.put, command.name, owner)
            if made is not None:
                return PutDone(command.name, made.version, made.size, made.created_ms)
            raise Conflict(f"put {command.put} of {command.name[:200]} is not open: it was aborted, or never begun")
        if open_put.name != command.name:
            raise Conflict(f"put {command.put} is open for {open_put.name}, not for {command.name[:200]}")
        check_blocks(command.blocks, command.size)
        self._check_expected(command.name, open_put.if_version)
        self._close(command.put)
        owner = kept_owner or open_put.owner
        return self.add(command.name, command.size, command.blocks, owner, command.put, now_ms, small=False)

    def put_small(self, command: PutSmall, owner: str, now_ms: int, kept_owner: str = "") -> PutDone:
        made = self._version_of_put(command.put, command.name, owner)
        if made is not None:
            return PutDone(command.name, made.version, made.size, made.created_ms)
        check_request("put", command.put)
        # An existing name was checked when its first version was made.
        if command.name not in self._files:
            check_file_name(command.name, system=True)
        block = small_block(command.content)
        if block.block != command.block:
            raise InvalidArgument(
                f"the content of {command.name} is block {block.block[:16]}, not "
                f"{command.block[:16]} as the request says"
            )
        open_put = self._puts.get(command.put)
        if open_put is not None and (open_put.name, open_put.owner) != (command.name, owner):
            raise Conflict(f"put {command.put} is open already for {open_put.name}; a new put needs a new id")
        self._check_expected(command.name, command.if_version)
        self._close(command.put)
        return self.add(command.name, block.size, (block,), kept_owner or owner, command.put, now_ms, small=True)

    def abort(self, put: str) -> Done:
        """End an open put. Idempotent; a committed version stays."""
        return Done(changed=self._close(put))

    def _open(self, put: OpenPut) -> None:
        self._puts[put.put] = put
        self._puts_per_owner[put.owner] = self._puts_per_owner.get(put.owner, 0) + 1

    def _close(self, put: str) -> bool:
        """Whether the put was open."""
        closed = self._puts.pop(put, None)
        if closed is None:
            return False
        self._puts_per_owner[closed.owner] -= 1
        if not self._puts_per_owner[closed.owner]:
            del self._puts_per_owner[closed.owner]
        return True

    def add(
        self, name: str, size: int, blocks: tuple[Block, ...], owner: str, request: str, now_ms: int, *, small: bool
    ) -> PutDone:
        """Add a new version. The caller has done all checks. `request`: the put that made it, or ""
        if no retry will look for it."""
        if name not in self._files:
            tombstone = self._tombstones.pop(name)
            self._files[name] = tombstone if tombstone is not None else File(0, (), None, self._captures)
            self._names.add(name)
            self.files += not name.startswith(SYSTEM)
        file = self._writable(self._files, name)
        file.last += 1
        record = VersionRecord(file.last, size, blocks, now_ms, owner, request, small)
        file.versions = version_list.appended(file.versions, record)
        self.usage.count(name, (record,), 1)
        if request:
            self._put_versions[request] = (name, file.last)
        return PutDone(name, file.last, size, now_ms)

    def _version_of_put(self, put: str, name: str, owner: str) -> VersionRecord | None:
        """The version that this put made. It comes without blocks if it was deleted since."""
        made = self._put_versions.get(put)
        if made is None:
            return None
        if made[0] != name:
            raise Conflict(f"put {put} made version {made[1]} of {made[0]}; a put of {name[:200]} needs a new id")
        file = self._files.get(name) or self._tombstones.get(name)
        if file is not None:
            at = bisect_left(file.versions, made[1], key=lambda record: record.version)
            if at < len(file.versions) and file.versions[at].request == put:
                return file.versions[at]
        expired = (r for entry in self.trash.of(name) if entry.expired for r in entry.versions)
        deleted = file.deletion.puts if file is not None and file.deletion is not None else ()
        gone: VersionRecord | GoneVersion
        for gone in chain[VersionRecord | GoneVersion](expired, deleted):
            if gone.version == made[1]:
                return VersionRecord(gone.version, gone.size, (), gone.created_ms, owner, put)
        raise AssertionError(f"put {put} points to version {made[1]} of {name}, which is nowhere")

    def _check_expected(self, name: str, if_version: int | None) -> None:
        if if_version is None:
            return
        current = self.find(name)
        if if_version == 0 and current is not None:
            raise Conflict(
                f"{name} exists already, at version {current.version}; the put wanted no file there (version 0)"
            )
        if if_version != 0 and (current is None or current.version != if_version):
            there = f"is at version {current.version}" if current is not None else "does not exist (version 0)"
            raise Conflict(f"{name} {there}, but the put wanted version {if_version}; read it again with `idunno get`")

    # -- removing ----------------------------------------------------------------------------------

    def deleted_by(self, name: str, request: str) -> FileGone | None:
        """What this request deleted before; None if it deleted nothing."""
        file = self._files.get(name) or self._tombstones.get(name)
        if request == "" or file is None or file.deletion is None or file.deletion.request != request:
            return None
        return FileGone(name, file.deletion.versions)

    def last_deletion(self, name: str) -> str:
        """The request of the last delete of `name`, "" if there was none."""
        file = self._files.get(name) or self._tombstones.get(name)
        return file.deletion.request if file is not None and file.deletion is not None else ""

    def delete(
        self, name: str, request: str, by: str, now_ms: int
    ) -> tuple[FileGone, tuple[VersionRecord, ...], list[VersionRecord]]:
        """Delete all versions. Also returns these versions, and those that are gone for good.
        Raises NotFound. Call `deleted_by` first."""
        self._file(name)
        file = self._writable(self._files, name)
        versions = tuple(file.versions)
        file.versions, file.deletion = (), Deletion(request, now_ms, len(versions), self._remember_deleted(name, file))
        self._files.pop(name)
        self._names.remove(name)
        self.files -= not name.startswith(SYSTEM)
        self._tombstones[name] = file
        if len(self._tombstones) > TOMBSTONES_MAX:
            forgotten = self._tombstones.pop(self._tombstones.oldest())
            assert forgotten is not None
            self._forget_puts(forgotten)
        if name.startswith(SYSTEM):
            self.usage.count(name, versions, -1)
            return FileGone(name, len(versions)), versions, list(versions)
        self.trash.put(name, versions, now_ms, by, expired=False)
        return FileGone(name, len(versions)), versions, self._finish_purge(self.trash.overflow(), now_ms)

    def _remember_deleted(self, name: str, file: File) -> tuple[GoneVersion, ...]:
        """The last puts of a file that is being deleted. The others are forgotten."""
        return self._remember_puts(name, file, tuple(gone_version(one) for one in file.versions if one.request))

    def _remember_puts(self, name: str, file: File, added: tuple[GoneVersion, ...]) -> tuple[GoneVersion, ...]:
        """The last puts that the name remembers without their versions, including `added`. The
        others are forgotten."""
        known = file.deletion.puts if file.deletion is not None else ()
        # Sort them, because an expired version may be purged after younger versions were deleted.
        puts = tuple(sorted((*known, *added), key=lambda put: put.version))
        for put in puts[:-GONE_PUTS_KEPT]:
            if self._put_versions.get(put.put) == (name, put.version):
                del self._put_versions[put.put]
        return puts[-GONE_PUTS_KEPT:]

    def expire(self, name: str, numbers: tuple[int, ...], by: str, now_ms: int) -> tuple[Done, list[VersionRecord]]:
        """Move the versions with these numbers into the trash, except the current one. Also returns
        the versions that are gone for good."""
        file = self._files.get(name)
        if file is None or name.startswith(SYSTEM):
            return Done(changed=False), []
        kept, gone = version_list.without(file.versions, frozenset(numbers) - {file.versions[-1].version})
        if not gone:
            return Done(changed=False), []
        file = self._writable(self._files, name)
        file.versions = kept
        self.trash.put(name, gone, now_ms, by, expired=True)
        return Done(), self._finish_purge(self.trash.overflow(), now_ms)

    def drop_earlier(self, name: str, now_ms: int) -> tuple[VersionRecord, ...]:
        """Remove all but the current version for good. Returns them."""
        file = self._writable(self._files, name)
        gone, file.versions = tuple(file.versions)[:-1], (file.versions[-1],)
        self._forget_expired(name, gone, now_ms)
        self.usage.count(name, gone, -1)
        return gone

    def restore(self, name: str, owner: str | None = None) -> int:
        """Bring back what the trash holds of that name: the versions of one owner, or of all
        (None). Returns how many came back. Raises NotFound, Conflict, and PermissionDenied when all
        of them belong to others."""
        in_trash = self.trash.of(name)
        if not in_trash:
            raise NotFound(f"the trash has no version of {name[:200]!r}; see `idunno trash ls`")
        entries = [entry for entry in in_trash if owner in (None, entry.owner)]
        if not entries:
            other = in_trash[-1].owner
            raise PermissionDenied(f"{name} in the trash belongs to {other}; ask {other} or an admin to restore it")
        there = self._files.get(name) or self._tombstones.get(name)
        known = there.versions if there is not None else ()
        restored = self._without_repeated_puts(name, _versions(entries))
        versions = tuple(sorted([*restored, *known], key=lambda record: record.version))
        for one, next_one in pairwise(versions):
            if one.version == next_one.version or one.created_ms > next_one.created_ms:
                raise Conflict(
                    f"{name} was stored again since, from version 1 on, so its old versions "
                    "cannot be restored under that name"
                )
        if name not in self._files:
            tombstone = self._tombstones.pop(name)
            self._files[name] = tombstone if tombstone is not None else File(0, (), None, self._captures)
            self._names.add(name)
            self.files += 1
        file = self._writable(self._files, name)
        file.versions, file.last = version_list.of(versions), max(file.last, versions[-1].version)
        if file.deletion is not None:
            # These puts are found in their versions again, so the deletion need not remember them.
            back = {record.version for record in versions}
            puts = tuple(b for b in file.deletion.puts if b.version not in back)
            for before in file.deletion.puts:
                if before not in puts:
                    self._put_versions.pop(before.put, None)
            file.deletion = Deletion(file.deletion.request, file.deletion.deleted_ms, file.deletion.versions, puts)
        for record in versions:
            if record.request:
                self._put_versions[record.request] = (name, record.version)
        for entry in entries:
            self.trash.take(entry.entry)
        return len(_versions(entries))

    def _without_repeated_puts(self, name: str, restored: list[VersionRecord]) -> list[VersionRecord]:
        """The versions that come back, with at most one version for each put.

        If a forgotten put was repeated, it made a second version, and only that one counts. The
        first one, from the trash, then loses the put's id. Otherwise the put would be found in
        either version, and forgotten with either.
        """
        kept, made = list[VersionRecord](), dict[str, tuple[str, int]]()
        for record in sorted(restored, key=lambda record: record.version, reverse=True):
            this = (name, record.version)
            counts = (
                record.request and made.setdefault(record.request, self._put_versions.get(record.request, this)) == this
            )
            kept.append(record if counts else msgspec.structs.replace(record, request=""))
        return kept

    def purge(self, numbers: tuple[int, ...], now_ms: int) -> list[VersionRecord]:
        """Take the entries with these numbers out of the trash for good. Returns their versions."""
        taken = [self.trash.take(number) for number in numbers]
        return self._finish_purge([entry for entry in taken if entry is not None], now_ms)

    def _finish_purge(self, entries: list[TrashEntry], now_ms: int) -> list[VersionRecord]:
        """Forget the puts of these purged entries. Returns their versions."""
        for entry in entries:
            self.usage.count(entry.name, entry.versions, -1)
            if entry.expired:
                self._forget_expired(entry.name, entry.versions, now_ms)
        return _versions(entries)

    def _forget_expired(self, name: str, versions: tuple[VersionRecord, ...], now_ms: int) -> None:
        """Forget the puts of versions that are gone. The name still remembers the last of them, as
        it does for deleted versions, if a client may retry them."""
        made = [r for r in versions if self._put_versions.get(r.request) == (name, r.version)]
        table = self._files if name in self._files else self._tombstones
        recent = [record for record in made if name in table and now_ms < record.created_ms + RETRY_WINDOW_MS]
        # They are in the order in which they were made.
        for record in made[: len(made) - len(recent)]:
            del self._put_versions[record.request]
        if recent:
            file = self._writable(table, name)
            last = file.deletion if file.deletion is not None else Deletion("", 0, 0)
            puts = self._remember_puts(name, file, tuple(map(gone_version, recent)))
            file.deletion = msgspec.structs.replace(last, puts=puts)

    def transfer(self, name: str, owner: str, to: str) -> list[VersionRecord]:
        """Give `to` the versions that `owner` has of an existing file. Returns the old records."""
        file = self._writable(self._files, name)
        old = file.versions
        file.versions = version_list.of(msgspec.structs.replace(r, owner=to) if r.owner == owner else r for r in old)
        return [record for record in old if record.owner == owner]

    def below(self, prefix: str) -> list[str]:
        """The names of all files below `prefix` (which ends in '/'), sorted."""
        return list(self._names.span(prefix, behind(prefix)))

    def remove(self, names: list[str]) -> list[tuple[str, tuple[VersionRecord, ...]]]:
        """Remove those of these files that exist, without tombstones. Returns what was removed.

        This is only for names that hold an id and never come again: a job's files, a deploy's
        files.
        """
        gone: list[tuple[str, tuple[VersionRecord, ...]]] = []
        for name in names:
            file = self._files.pop(name)
            if file is not None:
                gone.append((name, tuple(file.versions)))
                self.usage.count(name, file.versions, -1)
                self._names.remove(name)
                self._forget_puts(file)
                self.files -= not name.startswith(SYSTEM)
        return gone

    def abort_below(self, prefix: str) -> None:
        """End the open puts of names below `prefix`."""
        for put in [put.put for put in self._puts.values() if put.name.startswith(prefix)]:
            self._close(put)

    def _forget_puts(self, file: File) -> None:
        """Forget which versions the file's puts made, also for deleted versions."""
        for before in file.deletion.puts if file.deletion is not None else ():
            self._put_versions.pop(before.put, None)
        for record in file.versions:
            self._put_versions.pop(record.request, None)


def _versions(entries: list[TrashEntry]) -> list[VersionRecord]:
    return [record for entry in entries for record in entry.versions]


def _last_change_ms(file: File) -> int:
    """When something last happened to the file."""
    made_ms = file.versions[-1].created_ms if file.versions else 0
    return max(made_ms, file.deletion.deleted_ms) if file.deletion is not None else made_ms
