# Versions that were deleted or have expired, kept until they
# are purged; and the retention rules by which versions expire.
#
# Rule 1: An entry holds what one command took out of a file. Only a restore, or a purge that names
#         the entry, removes it. Both are in the log.
# Rule 2: State machine time never goes back, so the entries are in the order of their age.
# Rule 3: The leader decides which versions expire (`expired` below), and writes them into its
#         command. Apply chooses nothing.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, InvalidArgument
from idunno.coordinator.state_machine.schema.records import Record, VersionRecord, not_after
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.tables.insertion_ordered import InsertionOrdered

TRASH_VERSIONS_MAX: Final = 1_000_000
"""The limit of versions in the trash. Beyond it, the oldest are purged at once, so that a delete
never fails for lack of space."""
RULES_MAX: Final = 1_000
OWNER_RULES_MAX: Final = 50
"""The limit for one user's rules, so that other users can set some too."""
PREFIX_BYTES_MAX: Final = 512
AGE_MS_MAX: Final = 100 * 365 * 86_400_000


class TrashEntry(Record, frozen=True):
    entry: int
    name: str
    versions: tuple[VersionRecord, ...]  # ascending
    at_ms: int
    by: str
    expired: bool = False  # by a retention rule, not by a delete

    @property
    def owner(self) -> str:
        return self.versions[-1].owner


class RetentionRule(Record, frozen=True):
    """How many versions of a file below the prefix are kept, and how long replaced versions are
    kept. 0: no limit."""

    prefix: str
    owner: str  # the owner of the files; "": everybody's files
    versions: int = 0
    age_ms: int = 0


class Trash:
    def __init__(self, entries: tuple[TrashEntry, ...] = (), last: int = 0) -> None:
        self.last = last  # the highest entry number assigned so far
        self.entries = InsertionOrdered((entry.entry, entry) for entry in entries)  # their numbers rise
        self.versions = sum(len(entry.versions) for entry in entries)
        self._by_name: dict[str, dict[int, None]] = {}
        for entry in entries:
            self._by_name.setdefault(entry.name, {})[entry.entry] = None

    def put(self, name: str, versions: tuple[VersionRecord, ...], at_ms: int, by: str, *, expired: bool) -> None:
        self.last += 1
        self.entries[self.last] = TrashEntry(self.last, name, versions, at_ms, by, expired)
        self._by_name.setdefault(name, {})[self.last] = None
        self.versions += len(versions)

    def take(self, number: int) -> TrashEntry | None:
        entry = self.entries.pop(number)
        if entry is not None:
            of_name = self._by_name[entry.name]
            del of_name[number]
            if not of_name:
                del self._by_name[entry.name]
            self.versions -= len(entry.versions)
        return entry

    def keep_from(self, at_ms: int) -> None:
        """Let all entries count as deleted at `at_ms`."""
        for number, entry in list(self.entries.items()):
            self.entries[number] = msgspec.structs.replace(entry, at_ms=at_ms)

    def set_time_back(self, to_ms: int) -> None:
        """State machine time is set back to `to_ms`. What was deleted later counts as deleted at
        that time."""
        for number, entry in list(self.entries.items()):
            versions = tuple(not_after(record, to_ms) for record in entry.versions)
            if entry.at_ms > to_ms or versions != entry.versions:
                self.entries[number] = msgspec.structs.replace(not_after(entry, to_ms), versions=versions)

    def of(self, name: str) -> list[TrashEntry]:
        """The entries of that name, oldest first."""
        return [self.entries[number] for number in self._by_name.get(name, ())]

    def overflow(self) -> list[TrashEntry]:
        """Take out the oldest entries until the limit is kept."""
        gone: list[TrashEntry] = []
        while self.versions > TRASH_VERSIONS_MAX and len(self.entries) > 1:
            entry = self.take(self.entries.oldest())
            assert entry is not None
            gone.append(entry)
        return gone


class Retention:
    """The retention rules, by prefix and owner."""

    def __init__(self, rules: tuple[RetentionRule, ...] = ()) -> None:
        self._rules = {(rule.prefix, rule.owner): rule for rule in rules}
        self._lengths = self._prefix_lengths()

    def _prefix_lengths(self) -> list[int]:
        """The lengths of the rules' prefixes, descending."""
        return sorted({len(prefix) for prefix, _ in self._rules}, reverse=True)

    def rules(self) -> tuple[RetentionRule, ...]:
        """The rules, in the order in which they were set."""
        return tuple(self._rules.values())

    def set(self, rule: RetentionRule) -> Done:
        """Set or replace a rule, or remove it if both limits are 0. Removing everybody's rule for a
        prefix also removes each user's rule for it. Otherwise nobody could make room among them."""
        if len(rule.prefix.encode()) > PREFIX_BYTES_MAX:
            raise InvalidArgument(f"a prefix has at most {PREFIX_BYTES_MAX} bytes")
        if rule.versions < 0 or not 0 <= rule.age_ms <= AGE_MS_MAX:
            raise InvalidArgument(f"{rule.versions} versions for {rule.age_ms} ms cannot be kept: 0 means no bound")
        key = (rule.prefix, rule.owner)
        if self._rules.get(key) == rule:
            return Done(changed=False)
        if not rule.versions and not rule.age_ms:
            return self._remove([k for k in self._rules if k == key or (not rule.owner and k[0] == rule.prefix)])
        owned = sum(owner == rule.owner for _, owner in self._rules)
        if key not in self._rules and rule.owner and owned >= OWNER_RULES_MAX:
            raise Exhausted(
                f"{rule.owner} has {OWNER_RULES_MAX} retention rules, which is the limit for a "
                "user; `idunno retain PREFIX --none` removes one"
            )
        if key not in self._rules and len(self._rules) >= RULES_MAX:
            raise Exhausted(
                f"there are {RULES_MAX} retention rules, which is the limit; `idunno retain PREFIX --none` removes one"
            )
        self._rules[key] = rule
        self._lengths = self._prefix_lengths()
        return Done()

    def free(self, owner: str) -> Done:
        """Remove the rules of a user that does not exist any more."""
        return self._remove([key for key in self._rules if key[1] == owner])

    def _remove(self, keys: list[tuple[str, str]]) -> Done:
        for key in keys:
            del self._rules[key]
        self._lengths = self._prefix_lengths()
        return Done(changed=bool(keys))

    def rule_for(self, name: str, owner: str) -> RetentionRule | None:
        """The rule with the longest prefix of that name. The owner's own rule goes before
        everybody's."""
        for length in self._lengths:
            if length <= len(name):
                prefix = name[:length]
                found = self._rules.get((prefix, owner)) or self._rules.get((prefix, ""))
                if found is not None:
                    return found
        return None

    def roots(self) -> list[str]:
        """The outermost prefixes, sorted. Together they cover every file that a rule applies to,
        each once."""
        found: list[str] = []
        for prefix in sorted({prefix for prefix, _ in self._rules}):
            if not found or not prefix.startswith(found[-1]):
                found.append(prefix)
        return found


def expired(versions: Sequence[VersionRecord], rule: RetentionRule, before_ms: int, limit: int) -> tuple[int, ...]:
    """The numbers of the first `limit` versions (rising) that are beyond every limit of the rule.
    The last version never expires.
    `before_ms`: a version that was replaced before this time is older than the rule's age.

    A version's age counts from the time when the next one replaced it. So the version "as it was a
    week ago" stays available for a week.
    """
    gone = []
    for at in range(min(limit, len(versions) - 1)):
        beyond_count = not rule.versions or at < len(versions) - rule.versions
        beyond_age = not rule.age_ms or versions[at + 1].created_ms < before_ms
        if not (beyond_count and beyond_age):
            break  # the later ones are younger
        gone.append(versions[at].version)
    return tuple(gone)
