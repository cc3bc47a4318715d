# The cluster's key is renewed with each node that goes: whatever comes how soon after what, all
# others open what is sealed.
from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from idunno.node.directory.identity import Secrets
from idunno.node.members.cluster_keys import OPENS_S, SEALS_S, ClusterKeys
from tests.support.memory_disk import MemoryDisk
from tests.unit.sdfs.world import run

FIRST = bytes(32)


class Member:
    """A node's keys, and what its datagrams are sealed under and opened with."""

    def __init__(self) -> None:
        self.seals, self.opens = FIRST, [FIRST]
        registrar = SimpleNamespace(register=lambda method, handler: None)
        held = Secrets(b"", b"", b"", FIRST)
        self.keys = ClusterKeys(held, cast(Any, self), cast(Any, _Opener(self)), MemoryDisk(), cast(Any, registrar))

    def rekey(self, keys: list[bytes]) -> None:
        self.seals = keys[0]

    def hears_of(self, key: bytes) -> None:
        self.keys.follow(cast(Any, SimpleNamespace(cluster_key=key)))


class _Opener:
    def __init__(self, member: Member) -> None:
        self._member = member

    def rekey(self, keys: list[bytes]) -> None:
        self._member.opens = keys


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sampled
def test_renewed_again_and_again_nobody_is_deaf(seed: int) -> None:
    async def story() -> None:
        rng, members = random.Random(seed), [Member() for _ in range(3)]
        for number in range(1, 7):
            for member in rng.sample(members, 3):
                member.hears_of(bytes([number]) * 32)
                await all_open(members, rng.uniform(0, 5))
            await all_open(members, rng.choice([1, 10, 20, SEALS_S, OPENS_S]))
        await all_open(members, OPENS_S)
        assert {member.seals for member in members} == {bytes([6]) * 32}
        assert all(member.opens == [bytes([6]) * 32] for member in members)  # who has gone is deaf now

    async def all_open(members: list[Member], for_s: float) -> None:
        for _ in range(1 + int(for_s * 2)):
            assert all(one.seals in other.opens for one in members for other in members), f"seed {seed}"
            await asyncio.sleep(0.5)

    run(story)
