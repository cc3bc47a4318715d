"""The co-owners of objects, and who has given them away (decision 63)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Exhausted
from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.schema.team_commands import FILE, MODEL, USER
from idunno.wire.calls import Actor, Role

USERS_MAX: Final = 100
"""Co-owners of one object, and as many former owners."""
PREFIXES_MAX: Final = 1_000
"""The folders and files that one user shares."""
PREFIXES_SINCE: Final = 12
"""The state machine version from which files are private, and their prefixes can be shared."""


class ShareRecord(Record, frozen=True):
    kind: str
    name: str
    users: tuple[str, ...] = ()  # sorted
    owners: tuple[str, ...] = ()  # from the first owner, by transfers, to the last
    # Of a model, from state machine version 9 on: the users whose public addresses serve it while
    # the last of them owns it, and from which version on.
    addresses: tuple[str, ...] = ()
    accepted_version: int = 0


def shared_as(kind: str, name: str, owner: str) -> str:
    """The name of an object's record. Nobody owns a prefix: each user shares its own files."""
    return f"{owner}/{name}" if kind == FILE else name


def _prefixes(file: str) -> list[str]:
    """The file's folders, and the file itself."""
    return [file[: at + 1] for at, character in enumerate(file) if character == "/"] + [file]


class Shares:
    def __init__(self, records: Iterable[ShareRecord] = ()) -> None:
        self._records = {(record.kind, record.name): record for record in records}

    def capture(self) -> Iterator[Row]:
        return (("share", record, 1 + len(record.users) + len(record.owners)) for record in self.records())

    def records(self) -> list[ShareRecord]:
        return list(self._records.values())

    def of(self, kind: str, name: str) -> ShareRecord:
        return self._records.get((kind, name)) or ShareRecord(kind, name)

    def co_owners(self, kind: str, name: str, owner: str) -> list[str]:
        names = [shared_as(kind, one, owner) for one in (_prefixes(name) if kind == FILE else [name])]
        records = [self.of(USER, owner), *(self.of(kind, one) for one in names)]
        return sorted({user for record in records for user in record.users} - {owner})

    def prefixes_of(self, owner: str) -> list[ShareRecord]:
        return [one for one in self.records() if one.kind == FILE and one.name.startswith(shared_as(FILE, "", owner))]

    def models_of(self, user: str) -> list[str]:
        """Those that are shared with the user by name."""
        return sorted(record.name for record in self.records() if record.kind == MODEL and user in record.users)

    def sharing_all_with(self, user: str) -> list[str]:
        return [record.name for record in self.records() if record.kind == USER and user in record.users]

    def allows(self, actor: Actor, kind: str, name: str, owner: str) -> bool:
        """Whether the actor has the owner's rights."""
        return actor.name == owner or actor.may(Role.ADMIN) or actor.name in self.co_owners(kind, name, owner)

    def lineage(self, kind: str, name: str, owner: str) -> tuple[str, ...]:
        """The owner, and those from whom the object came by transfers."""
        owners = self.of(kind, name).owners
        return owners if owners[-1:] == (owner,) else (owner,)

    def check_room(self, kind: str, name: str, user: str) -> None:
        if len({*self.of(kind, name).users, user}) > USERS_MAX:
            raise Exhausted(f"{kind} {name} has {USERS_MAX} co-owners, which is the limit: `idunno owner unshare`")

    def share(self, kind: str, name: str, user: str, *, remove: bool = False) -> bool:
        """Returns whether that is a change."""
        old = self.of(kind, name)
        users = set(old.users) - {user} if remove else {*old.users, user}
        self._put(replace(old, users=tuple(sorted(users))))
        return len(users) != len(old.users)

    def transferred(self, kind: str, name: str, owner: str, to: str) -> None:
        first, *later = self.lineage(kind, name, owner)
        between = [user for user in later if user != to][-USERS_MAX:]
        self._put(replace(self.of(kind, name), owners=(first, *between, to)))
        for user in (owner, to):
            self.share(kind, name, user, remove=True)

    def set_addresses(self, model: str, users: Sequence[str], accepted_version: int = 0) -> None:
        former = [user for user in users if user != users[-1]][:USERS_MAX]
        self._put(replace(self.of(MODEL, model), addresses=(*former, *users[-1:]), accepted_version=accepted_version))

    def forget(self, kind: str, name: str) -> None:
        self._records.pop((kind, name), None)

    def remove_user(self, user: str) -> None:
        for record in self.records():
            if user in record.users:
                self.share(record.kind, record.name, user, remove=True)

    def _put(self, record: ShareRecord) -> None:
        if record.users or record.owners:
            self._records[record.kind, record.name] = record
        else:
            self.forget(record.kind, record.name)
