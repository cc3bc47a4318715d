"""What the gateway is told about the links of this node's containers (decision 105)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from idunno.coordinator.links import why_closed
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.gateway.control.messages import AppLink, AppLinkOpened
from idunno.models.hosted.web import WEB
from idunno.worker.hosting.channels import LinkChannel, ProcessChannels, hand_over

POLL_S: Final = 0.05


class AppLinkUpdates:
    """The state of the links, and those of their channels that the gateway lacks."""

    def __init__(self, machine: ClusterStateMachine, channels: ProcessChannels) -> None:
        self._machine, self._channels = machine, channels
        self._sent: set[LinkChannel] = set()
        self._owners: dict[tuple[str, str], str] = {}  # of the open links' targets

    def current(self) -> list[AppLink]:
        registry, links = self._machine.registry, []
        owners, self._owners = self._owners, {}
        for caller, target in dict.fromkeys((one.caller, one.target) for one in self._channels.links):
            why, record = why_closed(self._machine, caller, target), registry.find(target)
            if record is None:
                links.append(AppLink(caller, target, why, is_deployed=False))
                continue
            # An undeploy deletes the caller's settings before its processes have stopped.
            if registry.find(caller) is None and owners.get((caller, target)) == record.owner:
                why = ""
            if not why:
                self._owners[caller, target] = record.owner
            links.append(AppLink(caller, target, why, is_web_app=record.runtime == WEB))
        return links

    def send_channels(self, send: Callable[[AppLinkOpened, Sequence[bytes], Sequence[int]], bool]) -> bool:
        """Returns whether the gateway has all of them now."""
        self._sent &= self._channels.links
        for one in self._channels.links - self._sent:
            if not hand_over(one, partial(send, AppLinkOpened(one.caller, one.target), ())):
                return False
            self._sent.add(one)
        return True

    def on_gateway_exit(self) -> None:
        self._sent.clear()

    async def callers_ended(self, target: str) -> None:
        """For a node's stop, whose cap on drains bounds this wait."""
        while any(one.target == target != one.caller for one in self._channels.links):  # noqa: ASYNC110 - no event
            await asyncio.sleep(POLL_S)
