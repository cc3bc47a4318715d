# Detects stale disks: tracks what each node has acknowledged, and whether its disk still has it.
#
# Raft relies on disks that keep what was synced. An old image, a copied directory, or a log that
# lost what it had acknowledged breaks that. Such a node could help to elect a leader that lacks
# committed entries, or vote twice.
#
# Rule 1: a *mark* is what a voter surely had on its disk once: the highest (term, index), by term
#         first, at which it said something that binds it. What its disk holds (term of log/state,
#         last entry) can never again be less. A term is synced before anything is said in it, and
#         within one term a log that was acknowledged is only added to.
# Rule 2: a *run* is one start of one process: its boot number and 32 random bits. A boot number
#         below one that was seen, or the same one with other bits, means a copy or an old image.
# Rule 3: others listen to a node only after it has shown its claim, and only if the claim is not
#         below the mark. The claim is what the node's disk held at its start, even if the node
#         shows it later, because by then its disk may hold what others have sent it since.
# Rule 4: so a claim is compared with what *earlier* runs said. What the run itself said may reach a
#         witness before its claim does, through the leader, and proves nothing against the claim. A
#         leader that names a run as the one that said something has accepted that run's claim. So
#         what the leader holds of earlier runs under that name is not above the claim.
from __future__ import annotations

import zlib
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import msgspec

from idunno.base.errors import Corrupt
from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.messages import (
    Append,
    AppendResponse,
    InstallResponse,
    RaftMessage,
    VoteRequest,
    VoteResponse,
)

_CRC_BYTES: Final = 4
FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class Run:
    """One start of one process."""

    boot: int
    chance: int  # 32 bits

    @property
    def number(self) -> int:
        """The number that every message of the run carries. It is never 0."""
        return self.boot << 32 | self.chance

    @classmethod
    def of(cls, number: int) -> Run:
        return cls(number >> 32, number & 0xFFFFFFFF)


class Claim(msgspec.Struct, frozen=True, order=True):
    """What a node's disk holds: the term of its hard state, and the last entry of its log."""

    term: Term
    index: Index


class _Known(msgspec.Struct, frozen=True):
    """What is known of one node: the mark of all its runs except the newest that said something,
    the mark of that newest one, and the run that is listened to."""

    term: Term = Term(0)
    index: Index = Index(0)
    run: int = 0
    newest: int = 0
    newest_term: Term = Term(0)
    newest_index: Index = Index(0)

    def mark(self, but: int = -1) -> Claim:
        """The mark of all its runs, or of all except `but`."""
        before = Claim(self.term, self.index)
        return before if but == self.newest else max(before, Claim(self.newest_term, self.newest_index))

    def raised(self, said: Claim, run: int) -> _Known:
        """The same knowledge, with what a run said that is not `newest`."""
        if Run.of(run).boot > Run.of(self.newest).boot:
            before = self.mark()
            return _Known(before.term, before.index, self.run, run, said.term, said.index)
        before = max(said, Claim(self.term, self.index))
        return _Known(before.term, before.index, self.run, self.newest, self.newest_term, self.newest_index)


_NOTHING_KNOWN: Final = _Known()


class _Saved(msgspec.Struct, frozen=True):
    format: int
    cluster: str
    known: dict[NodeId, _Known]


class Witness:
    """What one node knows of the other nodes' promises. `changed` says that it differs from what
    was last saved."""

    def __init__(self) -> None:
        self.changed = False
        self._known: dict[NodeId, _Known] = {}

    # -- learning ----------------------------------------------------------------------------------

    def heard(self, node: NodeId, message: RaftMessage) -> None:
        """The node said this, so it had it on its disk."""
        match message:
            case AppendResponse(term=term, ok=True, index=index) | InstallResponse(term=term, index=index, done=True):
                self.learn(node, term, index)
            case (
                VoteResponse(term=term, granted=True, pre=False) | VoteRequest(term=term, pre=False) | Append(term=term)
            ):
                self.learn(node, term, Index(0))

    def learn(self, node: NodeId, term: Term, index: Index, run: int | None = None) -> None:
        """`run` of the node said so. None: it was the run that is listened to."""
        known = self._known.get(node, _NOTHING_KNOWN)
        run = known.run if run is None else run
        if run == known.newest:
            if (term, index) > (known.newest_term, known.newest_index):
                self._known[node] = _Known(known.term, known.index, known.run, run, term, index)
                self.changed = True
            return
        raised = known.raised(Claim(term, index), run)
        if raised != known:
            self._known[node], self.changed = raised, True

    def mark(self, node: NodeId) -> Claim:
        return self._known.get(node, _NOTHING_KNOWN).mark()

    # -- judging -----------------------------------------------------------------------------------

    def accepted(self, node: NodeId) -> int:
        """The number of the run of that node that is listened to; 0: none yet."""
        known = self._known.get(node)
        return known.run if known is not None else 0

    def judge(self, node: NodeId, run: Run, claim: Claim, boot_seen: int = 0) -> str:
        """Accept this run (""), or say in one line why not. `boot_seen`: the node's boot number in
        the roster."""
        known = self._known.get(node, _NOTHING_KNOWN)
        last = Run.of(known.run)
        if run.number == known.run:
            return ""  # accepted before; what it said since may have raised its mark
        newest = max(last.boot, boot_seen)
        if run.boot < newest:
            return (
                f"it says that this is boot {run.boot}, but others have seen boot {newest} of it: "
                "its data directory is a copy, or was restored from an old image"
            )
        if run.boot == last.boot:
            return (
                f"others have seen boot {run.boot} of it as another process: its data directory "
                "is a copy, or was restored from an old image"
            )
        mark = known.mark(but=run.number)
        if claim < mark:
            return (
                f"its log ends at entry {claim.index} in term {claim.term}, but it had "
                f"acknowledged entry {mark.index} in term {mark.term}: it was restored from an "
                "old image, or has lost synced data"
            )
        return self.believe(node, run)

    def believe(self, node: NodeId, run: Run) -> str:
        """Listen to this run of the node from now on, and to no other."""
        known = self._known.get(node, _NOTHING_KNOWN)
        self._known[node] = msgspec.structs.replace(known, run=run.number)
        self.changed = True
        return ""

    def keep(self, nodes: Collection[NodeId]) -> None:
        """Forget all other nodes."""
        if gone := self._known.keys() - nodes:
            for node in gone:
                del self._known[node]
            self.changed = True

    # -- saving ------------------------------------------------------------------------------------

    def encode(self, cluster: str) -> bytes:
        self.changed = False
        return sealed(_Saved(FORMAT, cluster, dict(sorted(self._known.items()))))

    def load(self, data: bytes, cluster: str, path: str) -> None:
        """Marks of another cluster do not count any more, because the nodes were recovered into a
        new one. Raises Corrupt."""
        saved = unsealed(data, _Saved, path)
        if saved.cluster == cluster:
            self._known = {**saved.known, **self._known}


def sealed(value: msgspec.Struct) -> bytes:
    """MessagePack, with its checksum before it."""
    data = msgspec.msgpack.encode(value)
    return zlib.crc32(data).to_bytes(_CRC_BYTES, "little") + data


def unsealed[S: msgspec.Struct](data: bytes, kind: type[S], path: str) -> S:
    """Raises Corrupt."""
    body = data[_CRC_BYTES:]
    if zlib.crc32(body).to_bytes(_CRC_BYTES, "little") != data[:_CRC_BYTES]:
        raise Corrupt(f"{path}: wrong checksum over {len(data)} bytes")
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"{path} has content that this version does not know: {error}") from error
