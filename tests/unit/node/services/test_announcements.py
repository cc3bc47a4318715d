# What the user who runs a node in the foreground is told, and when.
from __future__ import annotations

import asyncio
import contextlib
import io
import os
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.node.services.announcements import Announcements, announce, silent, to_terminal, waits_for

N1, N2, N3 = (NodeId(str(number) * 16) for number in (1, 2, 3))


def waits(leader: NodeId | None, *active: NodeId, caught_up: bool = True, problem: str | None = None) -> str:
    """What a node waits for."""
    members = [MemberAddress(node, f"n{node[0]}", f"10.0.0.{node[0]}:7400", b"", voter=True) for node in (N1, N2, N3)]
    driver: Any = SimpleNamespace(leader=leader, problem=problem)
    known: Any = SimpleNamespace(members=lambda: members, is_caught_up=caught_up, name=lambda node: f"n{node[0]}")
    membership: Any = SimpleNamespace(view=lambda: [SimpleNamespace(node=node, state="active") for node in active])
    return waits_for(N1, driver, known, membership)


@pytest.mark.parametrize(
    ("told", "text"),
    [
        (waits(N2), ""),
        (waits(N2, caught_up=False), "it is catching up with n2"),
        (waits(None, N1, N3), "the voters are electing a scheduler"),
        (waits(None, N1), "2 of 3 voters are needed, and n2 (10.0.0.2:7400), n3 (10.0.0.3:7400) cannot be reached"),
        (waits(N2, problem="disk full"), "it does not take part in consensus: disk full"),
    ],
)
def test_what_a_node_waits_for(told: str, text: str) -> None:
    assert told.startswith(text)
    assert bool(told) is bool(text)


def test_a_state_is_told_once_and_only_when_it_lasts() -> None:
    news = Announcements()
    states = ["", "", "election", "", *["election"] * 9, "", ""]
    said = [news.heard(state, 0.5 * at) for at, state in enumerate(states)]
    assert [(at, text) for at, text in enumerate(said) if text] == [
        (0, "is ready"),
        (10, "is waiting: election"),
        (13, "is ready"),
    ]


async def test_a_node_says_where_it_is_and_how_it_is_stopped() -> None:
    said: list[str] = []

    telling = asyncio.create_task(announce("n1", "10.0.0.1:7400", "ab" * 16, lambda: waits(N2), said.append))
    await asyncio.sleep(0)
    telling.cancel()
    assert said == [
        "node n1 is running at 10.0.0.1:7400, member of cluster abababab; Ctrl-C stops it",
        "node n1 is ready",
    ]


def test_a_node_in_the_background_says_nothing() -> None:
    asyncio.run(announce("n1", "10.0.0.1:7400", "ab" * 16, lambda: waits(N2), silent))


def test_a_node_neither_ends_with_its_terminal_nor_waits_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    with os.fdopen(writing, "wb", buffering=0) as terminal:
        monkeypatch.setattr(sys, "stderr", io.TextIOWrapper(terminal, write_through=True))
        to_terminal("node n1 is ready")
        assert os.read(reading, 100) == b"node n1 is ready\n"
        os.set_blocking(writing, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(writing, bytes(4096))
        os.set_blocking(writing, True)
        to_terminal("node n1 stops")  # halted: a signal could not end the node until somebody goes on
        os.close(reading)
        to_terminal("node n1 stops")  # closed
