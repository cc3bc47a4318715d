"""Same log, same machine: on two machines, through snapshots at any point, under two hash seeds."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import Corrupt, DecodeError, Incompatible
from idunno.base.ids import Index
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.coordinator.state_machine.state import snapshot as snapshots
from tests.support.state_machine import World, machine_from, namespace_state, snapshot_of
from tests.unit.coordinator.replay import history

SNAPSHOT = snapshot_of(history(5, 200).machine)


@pytest.mark.slow
def test_the_random_log_does_something_of_every_kind() -> None:
    missing = {kind.__name__ for kind in c.Command.__args__} | {"success", "failed", "cancelled"}
    for seed in range(9, 15):  # some commands seldom succeed
        machine = ClusterStateMachine()
        for index, payload in enumerate(history(seed, 2_000).log, 1):
            if machine.apply(Index(index), payload).error is None:
                missing.discard(type(c.decode_entry(payload).command).__name__)
        missing -= {job.state for job in machine.ledger.jobs()}
        if not missing:
            break
    assert not missing


@pytest.mark.parametrize(("seed", "length"), [(0, 600), (1, 600), (2, 2_000)])  # the last reaches the newest version
@pytest.mark.sampled
def test_two_machines_and_one_restored_half_way_are_equal(seed: int, length: int) -> None:
    world = history(seed, length)
    other = ClusterStateMachine()
    for index, payload in enumerate(world.log, 1):
        if index % 97 == 0:
            other = machine_from(snapshot_of(other))
        other.apply(Index(index), payload)
    assert other.digest() == world.machine.digest()
    assert snapshot_of(other) == snapshot_of(world.machine)


@pytest.mark.slow
def test_a_replay_of_10_000_commands_under_two_hash_seeds_gives_equal_bytes() -> None:
    root = Path(__file__).parents[4]
    running = [
        subprocess.Popen(
            [sys.executable, "-m", "tests.unit.coordinator.replay", "11", "10000"],
            cwd=root,
            env={**os.environ, "PYTHONHASHSEED": seed},
            stdout=subprocess.PIPE,
            text=True,
        )
        for seed in ("1", "4242")
    ]
    said = [process.communicate(timeout=120)[0] for process in running]
    assert [process.returncode for process in running] == [0, 0]
    assert said[0] == said[1] != ""


def test_a_digest_sees_one_changed_byte_and_one_more_entry() -> None:
    world, other = World(), World()
    assert world.machine.digest() == other.machine.digest()
    world.put("a", "x", put="p")
    other.put("a", "y", put="p")
    assert world.machine.digest() != other.machine.digest()


def test_a_damaged_snapshot_is_refused() -> None:
    good = snapshot_of(history(5, 100).machine)
    for at in range(0, len(good), 97):
        bad = bytearray(good)
        bad[at] ^= 1
        with pytest.raises((Corrupt, DecodeError)):
            machine_from(bytes(bad))
    with pytest.raises(Corrupt):
        machine_from(good[:-1])


@given(st.binary(max_size=200))
def test_what_is_no_snapshot_or_entry_is_a_decode_error(data: bytes) -> None:
    with pytest.raises((DecodeError, Corrupt)):
        machine_from(data)
    with pytest.raises(DecodeError):
        c.decode_entry(data)
    with pytest.raises(DecodeError):
        c.decode_command(data)


def test_a_newer_snapshot_is_incompatible() -> None:
    head = snapshots.Head(snapshots.FORMAT, STATE_MACHINE_VERSION, 1, 0)
    with pytest.raises(Incompatible, match="upgrade"):
        machine_from(b"".join(snapshots.encode(head, [("colour", "red", 1)])))
    for changed in (msgspec.structs.replace(head, format=3), msgspec.structs.replace(head, machine_version=99)):
        with pytest.raises(Incompatible, match="upgrade"):
            machine_from(b"".join(snapshots.encode(changed, [])))
    data = b"".join(snapshots.encode(head, [("roster", {"cluster": "x", "colour": "red"}, 1)]))
    with pytest.raises(DecodeError, match="not one that this version knows"):
        machine_from(data)
    with pytest.raises(DecodeError, match="0 rows of kind roster, not one"):
        machine_from(b"".join(snapshots.encode(head, [])))


@pytest.mark.slow
def test_a_capture_gives_the_machine_as_it_was_whatever_is_applied_meanwhile() -> None:
    """With every kind of command between any two pieces."""
    rng = random.Random(3)
    machine, plain, log = ClusterStateMachine(), ClusterStateMachine(), list(enumerate(history(11, 1_500).log, 1))

    def apply(count: int) -> None:
        for index, payload in log[:count]:
            machine.apply(Index(index), payload)
            plain.apply(Index(index), payload)
        del log[:count]

    while log:
        apply(rng.randrange(300))
        expected, taken = snapshot_of(plain), []
        for piece in machine.capture():
            taken.append(piece)
            apply(rng.randrange(30))
        assert b"".join(taken) == expected
    assert machine.digest() == plain.digest()


@pytest.mark.slow
@given(st.lists(st.integers(0, len(SNAPSHOT)), max_size=20))
def test_a_snapshot_comes_in_pieces_of_any_size(cuts: list[int]) -> None:
    reader = snapshots.Reader()
    for begin, end in pairwise([0, *sorted(cuts), len(SNAPSHOT)]):
        reader.feed(SNAPSHOT[begin:end])
    assert snapshot_of(ClusterStateMachine.restored(reader)) == SNAPSHOT


@given(st.binary(max_size=300), st.integers(0, 10_000))
def test_whatever_follows_a_good_beginning_is_refused_with_a_known_error(rest: bytes, cut_at: int) -> None:
    with pytest.raises((Corrupt, DecodeError, Incompatible)):
        machine_from(SNAPSHOT[: cut_at % len(SNAPSHOT)] + rest + b"x")


@pytest.mark.slow
def test_files_with_many_versions_and_jobs_with_many_tasks_are_cut_into_pages_and_put_together() -> None:
    world = World()
    for number in range(5_000):
        world.put("one/file", f"{number}", put=f"p{number}")
    pieces = list(world.machine.capture())
    assert len(pieces) >= 4
    assert max(len(piece) for piece in pieces) < 1024 * 1024
    restored = machine_from(b"".join(pieces))
    assert namespace_state(restored.namespace) == namespace_state(world.machine.namespace)
    assert len(restored.namespace.history("one/file")) == 5_000


def test_entries_are_applied_once_and_in_order() -> None:
    world = World()
    with pytest.raises(AssertionError):
        world.machine.apply(Index(1), b"")
