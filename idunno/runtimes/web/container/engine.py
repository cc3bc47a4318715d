"""Serves a container with a task through the relay for registered servers.

Rule 1: each load waits until the engine has answered a request for each task. Ollama opens its port
        before it has a model, and loads that at the first request.
Rule 2: a request that loses a dying engine does not fail here. The process ends, so that the
        gateway sends the request again, and the worker repeats a job's task.
"""

from __future__ import annotations

import asyncio
import re
import sys
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.ipc.prompts import TURNS_MAX, prefixes_of, turns_behind
from idunno.models.kinds.interface import Setup
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.upstream import PREFIX, SILENCE_MAX_S, SILENCE_S, Engine, Upstream
from idunno.models.openai import Call, SlotReport, Steps
from idunno.models.timeouts import CALL_S
from idunno.runner.adapters.built_in import BuiltInPredictor
from idunno.runner.interface import timeouts
from idunno.runner.interface.container import AppContainer
from idunno.runtimes.upstream.check import MayBeLoading, checked
from idunno.runtimes.upstream.handlers import Served
from idunno.runtimes.upstream.load import relayed
from idunno.runtimes.upstream.relay import Relay
from idunno.runtimes.web.container.app import ContainerApp
from idunno.runtimes.web.container.connection import Address
from idunno.runtimes.web.container.leftovers import LeftoverGuard
from idunno.runtimes.web.container.starting import check_running

ASK_AGAIN_S: Final = 0.25
CONVERSATIONS_MAX: Final = 64
"""Each poll of a gateway gets their hashes."""


def _key(engine: Engine, setup: Setup) -> str:
    """Raises ModelFailed."""
    if not engine.key_env:
        return ""
    if engine.key_env not in setup.variables:  # it may be the key itself, so it is not quoted
        raise ModelFailed("the container has no variable of the name in key_env: give it one with `--secret`")
    if not re.fullmatch(r"[!-~]{8,}", key := setup.variables[engine.key_env]):  # answers would lose a short one
        raise ModelFailed(f"the key in {engine.key_env} must have at least 8 ASCII characters, and no spaces")
    return key


class EngineRelay:
    """The relay to an engine that has opened `address`."""

    def __init__(self, engine: Engine, setup: Setup, address: Address, loop: asyncio.AbstractEventLoop) -> None:
        host, port = self._address = address
        self._stated_s = timeouts.settings.call_s or RunFiles.in_folder(setup.folder).toml.timeout_s
        self._upstream = Upstream(
            (f"http://[{host}]:{port}/v1" if ":" in host else f"http://{host}:{port}/v1",),
            engine.tasks,
            engine.model if setup.signature is None else setup.signature.source.removeprefix(PREFIX),
            timeout=min(self._stated_s or SILENCE_S, SILENCE_MAX_S),
            batch_requests=engine.batch_requests,
        )
        self._relay = Relay(self._upstream, _key(engine, setup), loop)
        self._served: Served

    def await_model(self, container: AppContainer, start: Sequence[str], deadline_s: float) -> None:
        """`start`: as in LeftoverGuard. Raises ModelFailed."""
        may_take_leftover = container.keeps_files and not self._upstream.model
        on_list = LeftoverGuard(self._address, start).check if may_take_leftover else None
        told = ""
        while True:
            left_s = deadline_s - timeouts.load_clock_s()
            try:
                self._served = checked(self._relay, self._upstream, max(ASK_AGAIN_S, left_s), on_list)
                return
            except ModelFailed as error:
                if not isinstance(error, MayBeLoading) and self._address in container.listening():
                    raise
                reason = str(error)
            check_running(container, ASK_AGAIN_S)
            if timeouts.load_clock_s() >= deadline_s:
                raise ModelFailed(f"{told or reason}; if it needs longer to load, {timeouts.advice('load_timeout')}")
            if reason != told:
                sys.stderr.write(f"info: idunno: waiting for the engine: {reason}\n")
            told = reason

    def predictor(self, app: ContainerApp) -> BuiltInPredictor:
        self._relay.on_broken = app.await_survival
        conversations = Conversations()
        found = relayed(self._relay, self._upstream, self._served, self._stated_s or CALL_S, conversations.watch)
        return replace(found, web=app, slots=conversations.report)


class Conversations:
    """The conversations whose prompts the engine has probably cached, so that gateways send their
    next turns here. An open request has taken its own, as from a slot, so a burst of equal prompts
    spreads."""

    def __init__(self) -> None:
        self._idle = deque[list[bytes]](maxlen=CONVERSATIONS_MAX)
        self._busy = 0

    def report(self) -> SlotReport:
        return SlotReport(list(self._idle), self._busy)

    def watch(self, call: Call, steps: Steps) -> Steps:
        if not call.is_live:
            return (yield from steps)
        prefixes = prefixes_of(call.body)
        own = min(self._idle, key=partial(turns_behind, prefixes.turns), default=[])
        if turns_behind(prefixes.turns, own) < TURNS_MAX:
            self._idle.remove(own)
        self._busy += 1
        try:
            return (yield from steps)
        finally:
            self._busy -= 1
            if prefixes.kept:
                self._idle.append(list(prefixes.kept))
