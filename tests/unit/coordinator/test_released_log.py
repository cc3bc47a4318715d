# What earlier releases wrote: a log makes the very machine here that it made there.
from __future__ import annotations

import lzma
from collections import Counter
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from idunno.base.errors import Incompatible, NoQuorum
from idunno.base.ids import Index
from idunno.consensus.core.voters import names_voters
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION_FLOOR
from idunno.node.members.version_floor import reach_floor
from tests.support.state_machine import N1, SYSTEM, machine_from, snapshot_of
from tests.unit.coordinator.fakes import FakeCluster, FakeNode

LOG = Path(__file__).parent / "data" / "version-4.log.xz"
"""Entries as commit c815427 wrote them: a random history, and every command once from each role."""
DIGESTS = {
    1000: "e57aa0b5338c19d09f2cb550201f65e83a833336534dc7cbfd275f39a19bdde6",
    2000: "b59e4f06d67cd45710bff41dcdb4207d6fc0c4504c12fcb134652ea55411128b",
    3000: "355ab9d1bc4c376203f5036a13873cdd22e4699f48010f4df2fa3cd16b936908",
    4000: "99d4fedb62dcd099ea107ba888f72fa7edf1a55e0fcbc6ef15ddba5cabe3e1b8",
    4802: "bcdf5d497aeb578b193419bdb6235daef9e585055860c486e8dbdd4e6280ee07",
}
"""By that commit, behind so many entries. They never change: nodes of both releases compare
them."""
DIGESTS_5 = {
    1000: "8f0fc5c84d909a37468ef71e34a7112c05c99cca1317872358295f026c384f00",
    2000: "978aff59c93ee4c27e0f4c0c14e2213ec7206574b52930e7baa37cb989212095",
}
LOG_5 = LOG.with_name("version-5.log.xz")
"""A random history by release 0.2.0, up to version 5."""
LOG_6 = LOG.with_name("version-6.log.xz")
"""The same by commit e2d7df0b, from version 4 up to 6. It has what version 7 changes: a model of an
application is undeployed, and another user takes its name."""
DIGESTS_6 = {
    500: "386e2cdff718ad7240ee1f9910549819f6413870c08e44360b9aaa3707c2ea99",
    1000: "0d5809b2ec21dfeb509a4d369ea1382ba3de1663787f78dc3f65b4aceee5c5f0",
    2000: "ddc090573a8d9566bff0e05c3f8fb10495f5fafb7b795503ab80d0685e329f8a",
    3000: "ed576589b003f2dd76ced2187efa2dc62ba78fd85e941957ed2651ff821c8cff",
    3284: "2f9ee6635af30558aa88d0946f1b5ac19e039f26368be98e71086d4718e538e8",
}
LOG_7 = LOG.with_name("version-7.log.xz")
"""A random history by release 0.4.0, up to version 7."""
DIGESTS_7 = {
    1000: "395ef96bb5ddacb2a67e5f951fe4090fee59d489bd2441a81fad531cbaaed1bf",
    2000: "5b36e2a83f514be73230ad269235cfb2090eceeac48883a078d84f4daa27cdf5",
    3034: "8537166ebfebe791530ecab306f2e6f0e494db4da223b250a430eaa8265697a6",
}
LOG_8 = LOG.with_name("version-8.log.xz")
"""A random history by release 0.5.0, up to version 8."""
DIGESTS_8 = {
    1000: "d28d07379ec3ab91419b89215e4311c4ece6917fd8515e44b1c2ac4bae685a27",
    2000: "2a28a185cb57f0c62719fe72ed75af45fb0c88b0004cf04ed08a188d33a58bfa",
    3000: "58052cd0eb8c717eba226dadbbfafc57be94c3b4627ffc2b7ce032684fefa8fc",
}
LOG_9 = LOG.with_name("version-9.log.xz")
"""A random history by release 0.6.0, up to version 9."""
DIGESTS_9 = {
    1000: "f1d36f5ca6cc8ac894ebb458daf9bd3c4d4784255d771e78cd295d5590dbcab9",
    2000: "5d3f8b3eb226102fd49c39e434b16c50fbdf02dd83e9943412dd5d9c2918e3d4",
    3000: "e1ad1b976b3eee37ebba987660bd1eebe1fe2ac011e1023e37a5e9c40441ce1d",
}
LOG_10 = LOG.with_name("version-10.log.xz")
"""A random history by release 0.7.0, up to version 10."""
DIGESTS_10 = {
    1000: "0fb4acb62a76d014953a949319a919bc0242350ea5d33629aca56515bf009f3b",
    2000: "45d3b821611f2d349090d07e9ca36ebc8d749cd8b3c54baaad2036449c16a886",
    3000: "874ed279598a59344d550913b4d7d3c3f8e6baa4ac24a3de9c62fc73736784ea",
}
LOG_11 = LOG.with_name("version-11.log.xz")
"""A random history by release 0.8.0 on Python 3.11, up to version 11."""
DIGESTS_11 = {
    1000: "a0c732d63767a4a60a09b2438fde8e602ed446fca1fbc545b714af7333b0e9b3",
    2000: "8b2ecc6a17e022f8b55c358d360b6f7722b2d3fd8deae2d029b7b85179df46c9",
    3000: "2f11e0f758ca08d6eabc58aae2d42eef1d9ff134da0c4cdd700dbbbe38ad7fb5",
}


def _log(path: Path = LOG) -> list[bytes]:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[bytes])


@pytest.mark.parametrize(
    ("path", "digests", "version"),
    [
        (LOG, DIGESTS, 4),
        (LOG_5, DIGESTS_5, 5),
        (LOG_6, DIGESTS_6, 6),
        (LOG_7, DIGESTS_7, 7),
        (LOG_8, DIGESTS_8, 8),
        (LOG_9, DIGESTS_9, 9),
        (LOG_10, DIGESTS_10, 10),
        (LOG_11, DIGESTS_11, 11),
    ],
    ids=["4", "5", "6", "7", "8", "9", "10", "11"],
)
def test_a_log_makes_the_machine_that_its_own_release_made(path, digests, version) -> None:
    whole, restored = ClusterStateMachine(), ClusterStateMachine()
    for index, payload in enumerate(_log(path), 1):
        whole.apply(Index(index), payload)
        restored.apply(Index(index), payload)
        if index in digests:
            assert whole.digest().hex() == digests[index], f"behind entry {index}"
            restored = machine_from(snapshot_of(restored))
            assert restored.digest().hex() == digests[index], f"restored behind entry {index}"
    assert whole.index == max(digests)
    assert whole.roster.machine_version == version


@pytest.mark.virtual_time
@pytest.mark.parametrize("version", range(4, STATE_MACHINE_VERSION_FLOOR + 1))
async def test_a_node_raises_the_version_of_each_log_to_the_floor_and_commands_wait_for_it(version) -> None:
    cluster = FakeCluster(log=_log(LOG.with_name(f"version-{version}.log.xz")))
    cluster.nodes[N1] = FakeNode(cluster, N1)
    cluster.lead(N1)
    coordinator, entries = cluster.nodes[N1].coordinator, len(cluster.log)
    is_older = version < STATE_MACHINE_VERSION_FLOOR
    if is_older:
        with pytest.raises(NoQuorum):
            await coordinator.propose(c.TakeDigest(), actor=SYSTEM, timeout_s=1)

    await reach_floor(coordinator, peers=None, members=list)

    assert len(cluster.log) == entries + is_older
    assert machine_from(snapshot_of(coordinator.machine)).roster.machine_version == STATE_MACHINE_VERSION_FLOOR
    await coordinator.propose(c.TakeDigest(), actor=SYSTEM, timeout_s=1)


@pytest.mark.virtual_time
@pytest.mark.parametrize("has_only_lagged", [False, True])
async def test_an_old_member_stops_a_node_only_while_the_version_is_below_the_floor(has_only_lagged) -> None:
    coordinator = Mock(is_below_floor=True)

    def refuse(member, timeout_s):
        coordinator.is_below_floor = not has_only_lagged
        raise Incompatible("too old")

    with nullcontext() if has_only_lagged else pytest.raises(Incompatible):
        await reach_floor(coordinator, Mock(separate=refuse), lambda: [Mock(node=N1)])
    coordinator.propose.assert_not_called()


def test_that_log_has_every_command_of_its_release_done_and_refused() -> None:
    done, refused, machine = Counter[type[c.Command]](), Counter[type[c.Command]](), ClusterStateMachine()
    for index, payload in enumerate(_log(), 1):
        applied = machine.apply(Index(index), payload)
        if payload and not names_voters(payload):
            (refused if applied.error is not None else done)[type(c.decode_entry(payload).command)] += 1
    known = {kind for kind in c.Command.__args__ if c.SINCE.get(kind, 0) <= 4}
    assert set(done) == set(refused) == known


def test_that_log_leaves_keys_of_repeated_requests_of_every_kind() -> None:
    machine = ClusterStateMachine()
    for index, payload in enumerate(_log(), 1):
        machine.apply(Index(index), payload)
    kinds = {key.split("\n")[0] for kind, key, _ in machine.recent.capture() if kind == "answered"}
    assert kinds == {text for kind, text in c.REPEATED_AS.items() if kind not in c.SINCE}
