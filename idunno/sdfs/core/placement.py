# Chooses the nodes that take the blocks of a put.
#
# Rule 1: weighted rendezvous hashing: each node draws a score from (key, node) and its free space;
#         the highest scores take it. A node that comes, goes or fills up moves only what it wins or
#         loses itself. (Thaler, Ravishankar: A name-based mapping scheme for rendezvous, 1996; the
#         weights as in Schindelhauer, Schomaker: Weighted distributed hash tables, SPAA 2005:
#         -weight / ln(uniform draw).)
# Rule 2: the entry node comes first when it can hold blocks, then distinct zones, then the rest;
#         all by score.
# Rule 3: each node that is left out is named, with the reason and its numbers.
from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from blake3 import blake3

from idunno.base.disk import Space
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED
from idunno.sdfs.core.config import SdfsConfig

SPARES_MAX: Final = 8
"""Nodes that may stand in for replicas that fail. After these the client asks for a new
placement."""


@dataclass(frozen=True, slots=True)
class Candidate:
    node: NodeId
    name: str
    zone: str
    presence: str  # as in the roster
    space: Space | None  # as last reported, None: not reported yet
    problem: str = ""  # why the node takes no blocks, as it says itself
    floor_bytes: int | None = None  # what the node keeps free; None: as much as this node does


@dataclass(frozen=True, slots=True)
class Placement:
    replicas: tuple[Candidate, ...]  # in chain order
    spares: tuple[Candidate, ...]  # best first
    left_out: dict[str, str]  # name -> why


def place(
    key: str, candidates: Iterable[Candidate], *, config: SdfsConfig, size: int = 0, entry: NodeId | None = None
) -> Placement:
    """The replicas and spares for `key`, which is the put's id.

    `size` is what each replica will have to hold, in bytes, as far as known. No node is named when
    none can hold it.
    """
    able: list[Candidate] = []
    left_out: dict[str, str] = {}
    for candidate in candidates:
        why = unable(candidate, config, size)
        if why:
            left_out[candidate.name] = why
        else:
            able.append(candidate)
    ranked = rank(key, able)
    if entry is not None:
        # Stable: the others keep their order.
        ranked.sort(key=lambda candidate: candidate.node != entry)
    replicas, others = spread(ranked, COPIES_WANTED)
    return Placement(tuple(replicas), tuple(others[:SPARES_MAX]), left_out)


def rank(key: str, candidates: Iterable[Candidate]) -> list[Candidate]:
    """The candidates, highest score first. Weights are free bytes. A node that has not reported
    gets the mean of the others."""
    among = list(candidates)
    known = [c.space.free_bytes for c in among if c.space is not None]
    mean = sum(known) / len(known) if known else 1.0

    def score(candidate: Candidate) -> tuple[float, str]:
        weight = mean if candidate.space is None else candidate.space.free_bytes
        return -max(weight, 1.0) / math.log(draw(key, candidate.node)), candidate.node

    return sorted(among, key=score, reverse=True)


def draw(key: str, node: NodeId) -> float:
    """A number in (0, 1) that looks random and is the same everywhere."""
    bits = int.from_bytes(blake3(f"{key}\0{node}".encode()).digest(8), "big") >> 11
    return (bits + 0.5) / 2**53


def unable(candidate: Candidate, config: SdfsConfig, size: int) -> str:
    """Why the node cannot take `size` bytes, "" when it can."""
    if candidate.presence != "present":
        return candidate.presence
    if candidate.problem:
        return candidate.problem
    if candidate.space is None:
        return ""  # the node itself refuses when it must
    floor = floor_of(candidate, candidate.space, config)
    if candidate.space.free_bytes - size < floor:
        asked = f"{size:,} asked for, " if size else ""
        set_by = " by `disk_reserve_bytes`" if floor > config.percent_of(candidate.space) else ""
        return f"{candidate.space.free_bytes:,} bytes free, {asked}{floor:,} are kept free{set_by}"
    return ""


def floor_of(candidate: Candidate, space: Space, config: SdfsConfig) -> int:
    """Bytes that the node keeps free of its disk."""
    return candidate.floor_bytes if candidate.floor_bytes is not None else config.floor(space)


def spread(ranked: list[Candidate], wanted: int) -> tuple[list[Candidate], list[Candidate]]:
    """Return (the first `wanted` nodes, in as many zones as possible; the others, in order)."""
    zones: set[str] = set()
    chosen: list[Candidate] = []
    for candidate in ranked:
        if candidate.zone not in zones and len(chosen) < wanted:
            zones.add(candidate.zone)
            chosen.append(candidate)
    # The rest is filled up in order of score. (A node without a zone counts as in the zone "".).
    chosen += [c for c in ranked if c not in chosen][: wanted - len(chosen)]
    return chosen, [c for c in ranked if c not in chosen]
