"""Nothing that somebody asks for makes the machine, or a page of its snapshots, larger than what
reads it takes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal, get_origin

import msgspec
import pytest

from idunno.base.errors import Exhausted, InvalidArgument
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, ModelFile
from idunno.coordinator.state_machine.state import snapshot as snapshots
from tests.support.state_machine import ADMIN, ALICE, N1, SYSTEM, World, block, snapshot_of
from tests.unit.coordinator.state_machine.every_command import COMMANDS, alices_world, tag

LONG = 300_000
"""What a log entry has room for."""


def longer(value: Any) -> Iterator[Any]:
    """The same with one of its texts made long, for each of them."""
    if isinstance(value, str):
        yield "a" * LONG
    elif isinstance(value, bytes):
        yield b"a" * LONG
    elif isinstance(value, tuple):
        for at, item in enumerate(value):
            yield from ((*value[:at], one, *value[at + 1 :]) for one in longer(item))
    elif isinstance(value, msgspec.Struct):
        for field in (one.name for one in msgspec.structs.fields(value) if get_origin(one.type) is not Literal):
            for one in longer(getattr(value, field)):
                yield msgspec.structs.replace(value, **{field: one})


@pytest.mark.parametrize("command", [one for one in COMMANDS if not isinstance(one, c.Genesis)], ids=tag)
@pytest.mark.sampled
def test_no_text_of_a_command_is_kept_at_any_length(command: c.Command) -> None:
    given = [(one, "r") for one in longer(command)] + [(command, "r" * LONG)]
    for one, request in given:
        for actor in (ADMIN, SYSTEM, ALICE):
            world = alices_world()
            world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
            size = len(snapshot_of(world.machine))
            world.apply(one, actor, request)
            assert len(snapshot_of(world.machine)) < size + 10_000, (actor.name, request[:5])


def test_apply_looks_at_lengths_too() -> None:
    """Another release's leader may not have."""
    world = World()
    version = world.put("a")
    for request in ("r" * 129, "two\nlines"):
        assert isinstance(world.apply(c.DeleteFile("a"), ALICE, request).error, InvalidArgument)
    file = ModelFile("p" * 513, "a", version, 10, (block("x"),))
    deploy = c.Deploy("m", "onnx", (file,), 0, 0, 1_000, 0, 0, (N1,))
    assert isinstance(world.apply(deploy, ALICE, "d").error, InvalidArgument)
    assert world.apply(c.DeleteFile("a"), ALICE, "r" * 128).error is None


def test_pages_are_cut_by_their_bytes() -> None:
    head = snapshots.Head(snapshots.FORMAT, STATE_MACHINE_VERSION, 1, 0)
    long = [f"{number}".ljust(10_000) for number in range(500)]
    pages = list(snapshots.encode(head, [("answered", text, 1) for text in long]))
    assert max(map(len, pages)) <= snapshots.PAGE_BYTES + 100
    reader = snapshots.Reader()
    reader.feed(b"".join(pages))
    reader.finish()
    assert reader.rows["answered"] == long


def test_a_snapshot_that_nobody_could_read_is_not_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its error keeps the log: a snapshot counts when all of it was written."""
    monkeypatch.setattr(snapshots, "PAGE_BYTES_MAX", 1_000)
    head = snapshots.Head(snapshots.FORMAT, STATE_MACHINE_VERSION, 1, 0)
    small = b"".join(snapshots.encode(head, [("answered", "a" * 900, 1)]))
    snapshots.Reader().feed(small)
    with pytest.raises(Exhausted, match="a row of kind answered has 1014 bytes"):
        b"".join(snapshots.encode(head, [("answered", "a" * 1_000, 1)]))
