# A node as a process: what a signal finds when the node has not even started.
from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from idunno.base.ids import NodeId
from idunno.node import node as nodes
from idunno.node import process
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.holder import has_died
from idunno.node.directory.identity import Identity
from idunno.node.process import _until


class Starting(nodes.Node):
    """Its disk answers nothing while it starts; the threads that wait for it end when `answers` is
    set, or at once."""

    def __init__(self, *, hangs: bool) -> None:
        self.answers = threading.Event()
        if not hangs:
            self.answers.set()
        identity = SimpleNamespace(node="00" * 8)
        platform: Any = SimpleNamespace(identity=identity, boot=1, disk=None, close=self.answers.wait)
        platform.remembered, platform.cores = SimpleNamespace(members=[]), 2
        super().__init__(NodeConfig(name="n1", listen="127.0.0.1:7400"), platform, None)

    def _make(self) -> None:
        return

    async def _start_parts(self) -> None:
        await asyncio.Event().wait()


@pytest.mark.parametrize("hangs", [True, False])
@pytest.mark.slow
def test_a_signal_while_a_node_starts_does_not_wait_for_threads_that_hang(
    hangs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "STEP_S", 0.05)

    async def story() -> bool:
        node, wanted = Starting(hangs=hangs), asyncio.Event()
        asyncio.get_running_loop().call_soon(wanted.set)
        try:
            return await asyncio.wait_for(_until(wanted, node), 5.0)
        finally:
            node.answers.set()

    assert asyncio.run(story()) is not hangs


def test_a_node_that_was_to_begin_again_and_cannot_end_does_not_look_as_if_it_had_been_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def leaves(code: int) -> None:
        raise SystemExit(code)

    async def until(wanted: asyncio.Event, node: Any, say: object) -> bool:
        return False

    monkeypatch.setattr(process, "Node", lambda *_: SimpleNamespace(again=True, problem="", exits=False))
    monkeypatch.setattr(process, "real_platform", lambda *_: None)
    monkeypatch.setattr(process, "start_logging", lambda *_, **__: None)
    monkeypatch.setattr(process, "_until", until)
    monkeypatch.setattr(os, "_exit", leaves)
    config, identity = NodeConfig(name="n1", listen="127.0.0.1:7400"), Identity(1, "c" * 32, NodeId("0" * 16))
    with pytest.raises(SystemExit) as ended:
        asyncio.run(process.run_node(tmp_path, config, identity, None, verbose=False))
    assert ended.value.code == 1
    assert "start it again" in capsys.readouterr().err


def test_a_hangup_stops_no_node_and_a_signal_that_comes_twice_at_once_stops_it_as_one_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`timeout` and some launchers send a signal to the process and to its group: it was taken for
    an impatient second one."""

    def ended(code: int) -> None:
        raise AssertionError(f"ended at once with {code}")

    handled = asyncio.Queue[int]()

    async def until(wanted: asyncio.Event, node: Any, say: object) -> bool:
        os.kill(os.getpid(), signal.SIGHUP)  # from logrotate, or a terminal that closes
        async with asyncio.timeout(10):
            assert await handled.get() == signal.SIGHUP
        assert not wanted.is_set()
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGTERM)
            async with asyncio.timeout(10):
                assert await handled.get() == signal.SIGTERM
        assert wanted.is_set()
        return True

    failures: list[dict[str, Any]] = []

    async def story() -> None:
        loop = asyncio.get_running_loop()
        add = loop.add_signal_handler

        def counted(number: int, signalled: Callable[[], None]) -> None:
            def handle() -> None:
                try:
                    signalled()
                finally:
                    handled.put_nowait(number)

            add(number, handle)

        monkeypatch.setattr(loop, "add_signal_handler", counted)
        loop.set_exception_handler(lambda loop, context: failures.append(context))
        config, identity = NodeConfig(name="n1", listen="127.0.0.1:7400"), Identity(1, "c" * 32, NodeId("0" * 16))
        await process.run_node(tmp_path, config, identity, None, verbose=False)

    monkeypatch.setattr(process, "Node", lambda *_: SimpleNamespace(again=False, problem="", exits=False))
    monkeypatch.setattr(process, "real_platform", lambda *_: None)
    monkeypatch.setattr(process, "start_logging", lambda *_, **__: None)
    monkeypatch.setattr(process, "_until", until)
    monkeypatch.setattr(os, "_exit", ended)
    asyncio.run(story())
    assert failures == []


def test_an_attended_node_stops_at_the_end_of_its_input(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As when the shell that it belongs to is gone."""
    reads, writes = os.pipe()
    before = os.dup(0)
    os.dup2(reads, 0)

    async def until(wanted: asyncio.Event, node: Any, say: object) -> bool:
        os.write(writes, b"what is typed is nothing to it")
        os.close(writes)
        async with asyncio.timeout(10):
            await wanted.wait()
        return True

    monkeypatch.setattr(process, "Node", lambda *_: SimpleNamespace(again=False, problem="", exits=False))
    monkeypatch.setattr(process, "real_platform", lambda *_: None)
    monkeypatch.setattr(process, "start_logging", lambda *_, **__: None)
    monkeypatch.setattr(process, "_until", until)
    config, identity = NodeConfig(name="n1", listen="127.0.0.1:7400"), Identity(1, "c" * 32, NodeId("0" * 16))
    said: list[str] = []
    try:
        asyncio.run(process.run_node(tmp_path, config, identity, None, verbose=False, say=said.append, attended=True))
    finally:
        os.dup2(before, 0)
        os.close(before)
        os.close(reads)
    assert said[-1] == "node n1 has stopped; its data and its membership are kept"


@pytest.mark.parametrize(("signalled", "status"), [(False, 75), (True, 0)])
def test_a_node_that_is_asked_to_exit_is_to_be_restarted_unless_it_is_also_stopped(
    signalled: bool, status: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def until(wanted: asyncio.Event, node: Any, say: object) -> bool:
        if signalled:
            wanted.set()
        return True

    monkeypatch.setattr(process, "Node", lambda *_: SimpleNamespace(again=False, problem="", exits=True))
    monkeypatch.setattr(process, "real_platform", lambda *_: None)
    monkeypatch.setattr(process, "start_logging", lambda *_, **__: None)
    monkeypatch.setattr(process, "_until", until)
    config, identity = NodeConfig(name="n1", listen="127.0.0.1:7400"), Identity(1, "c" * 32, NodeId("0" * 16))
    assert asyncio.run(process.run_node(tmp_path, config, identity, None, verbose=False)) == status
    assert has_died(tmp_path) is not signalled
