# The channels of this node's model processes. Through a channel, the gateway sends requests
# directly to a process, bypassing the agent.
#
# Rule 1: the agent creates a channel when it starts a process, and keeps the gateway's end, so that
# it can hand the same one to the next gateway.
# Rule 2: a channel is withdrawn before its process ends, so that no request is lost.
from __future__ import annotations

import asyncio
import itertools
import os
import select
import socket
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Protocol

from idunno.base.causes.cause import Cause
from idunno.base.descriptors import read_kernel_file
from idunno.base.memory_files import fix_size, memory_file
from idunno.ipc import packets, replay_page, sample_page
from idunno.ipc.activity import Activity
from idunno.ipc.inference import BatchResponse, encode
from idunno.models.hosted.links import reached_from
from idunno.models.signature import Signature
from idunno.worker.hosting.own_folder import OwnFolders
from idunno.worker.stopping.stops import Stops

_NUMBERS: Final[Iterator[int]] = itertools.count(1)
LINK_BUFFER_BYTES: Final = 4096
"""Room for about ten connections. The kernel limits the descriptors that a user has in transit."""
WAITS_KEPT: Final = 256


def allocated_bytes(pid: int) -> int:
    """A process's memory, or 0. Mapped files do not count, because the system can drop them."""
    try:
        status = read_kernel_file(f"/proc/{pid}/status")
    except OSError:  # it has just ended, or the system has no such file
        return 0
    _, found, rest = status.partition(b"\nRssAnon:")
    return int(rest.split(maxsplit=1)[0]) * 1024 if found else 0


type OpenGate = Callable[[], socket.socket]


def hand_over(channel: ProcessChannel | LinkChannel, send: Callable[[Sequence[int]], bool]) -> bool:
    """Send a gateway the channel's socket, and that of a new gate. Returns whether it had room."""
    if channel.open_gate is None:
        return send([channel.gateways.fileno()])
    with channel.open_gate() as gate:
        return send([channel.gateways.fileno(), gate.fileno()])


class LinkChannel:
    """The socket pair on which a container's connections to one target reach the gateway."""

    def __init__(self, caller: str, target: str, open_gate: OpenGate | None = None) -> None:
        self.caller, self.target, self.open_gate = caller, target, open_gate
        self.gateways, self.containers = packets.pair()
        self.containers.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LINK_BUFFER_BYTES)


class LinkWaits:
    """The times in which a target of one process's links is being woken. They count in none of its
    timeouts, because any of its requests and tasks may be waiting for that."""

    def __init__(self, activity: Activity) -> None:
        self._activity = activity
        self._began_s: float | None = None
        self._earlier_s = 0.0
        self._recent = deque[tuple[float, float]](maxlen=WAITS_KEPT)  # the start and end of each

    def set(self, is_waking: bool) -> None:
        self._activity.set_awaits_link(is_waking)
        now_s = asyncio.get_running_loop().time()
        if is_waking and self._began_s is None:
            self._began_s = now_s
        elif not is_waking and self._began_s is not None:
            self._earlier_s += now_s - self._began_s
            self._recent.append((self._began_s, now_s))
            self._began_s = None

    @property
    def total_s(self) -> float:
        return self._earlier_s + self._current_s(0.0)

    def total_after_s(self, since_s: float) -> float:
        """The part of the total after this time, by the loop's clock."""
        ended = (max(0.0, ended_s - max(began_s, since_s)) for began_s, ended_s in self._recent)
        return sum(ended) + self._current_s(since_s)

    def _current_s(self, since_s: float) -> float:
        return 0.0 if self._began_s is None else asyncio.get_running_loop().time() - max(self._began_s, since_s)


class ProcessChannel:
    """The channel of one process, from its start to its end."""

    def __init__(self, open_gate: OpenGate | None = None) -> None:
        self.number, self.open_gate = next(_NUMBERS), open_gate
        self.model, self.version = "", 0
        self.pid, self.loaded_s = 0, 0.0  # once it has loaded, by the loop's clock
        self.memory_bytes: Callable[[], int] = int  # of the process, with its container and commands
        self.signature: Signature | None = None
        self.gateways, self._process = packets.pair()
        self._page = memory_file("idunno-activity")
        fix_size(self._page, replay_page.OFFSET + replay_page.SIZE)
        self.activity, self.sample = Activity(self._page), sample_page.SamplePage(self._page)
        self.replay = replay_page.ReplayPage(self._page)
        self._unread_s: float | None = None
        self.links: list[LinkChannel] = []
        self.link_waits = LinkWaits(self.activity)

    @property
    def descriptors(self) -> tuple[int, int]:
        """What the process inherits: its end of the socket pair, and the page."""
        return self._process.fileno(), self._page

    def add_link(self, caller: str, target: str) -> int:
        """Returns the descriptor for the container's supervisor."""
        self.links.append(LinkChannel(caller, target, self.open_gate))
        return self.links[-1].containers.fileno()

    def inherited(self) -> None:
        """The process has inherited the descriptors. Its end stays open here too, for
        `report_death`."""
        os.close(self._page)
        for link in self.links:
            link.containers.close()

    def unread_since(self, now_s: float, *, is_idle: bool) -> float | None:
        """The time of the call that first saw a request left unread by an idle process, such as one
        stopped by a signal. None: no request is waiting."""
        waiting = select.poll()
        waiting.register(self._process, select.POLLIN)
        if not is_idle or not waiting.poll(0):
            self._unread_s = None
        elif self._unread_s is None or self.activity.last_s > self._unread_s:
            self._unread_s = now_s
        return self._unread_s

    def report_death(self, how: str, cause: Cause) -> None:
        """Tell the gateway how the process died. It detects the death when the channel closes."""
        with suppress(packets.Ended, OSError):
            packets.Packets(self._process).send(
                encode(BatchResponse(0, [], 0.0, died=how, died_of=cause, last_begun=self.activity.last_begun))
            )

    def close(self) -> None:
        self.memory_bytes = int  # it refers to the runner, which refers to this
        self._process.close()
        self.gateways.close()
        self.activity.close()
        self.sample.close()
        self.replay.close()
        for link in self.links:
            link.gateways.close()


class Listener(Protocol):
    """Is notified of the channels of loaded models."""

    def channel_opened(self, channel: ProcessChannel) -> None:
        """Called again when the signature has changed."""
        ...

    async def channel_closes(self, channel: ProcessChannel, *, without_deadline: bool = False) -> None:
        """Returns when the channel is unused, or at the end of the drain. A drain
        `without_deadline` closes no WebSocket, and may be cancelled for an ordinary one."""
        ...

    async def close_if_idle(self, channel: ProcessChannel) -> bool:
        """Close the channel only if it has no request, stream or WebSocket, and return whether it
        is closed. If this is cancelled, the channel serves on."""
        ...

    def channel_reopened(self, channel: ProcessChannel) -> None:
        """Undo `close_if_idle`."""
        ...

    def channel_closed(self, channel: ProcessChannel) -> None:
        """The process has ended."""
        ...

    def links_changed(self) -> None: ...


class ProcessChannels:
    """All open channels. `listener` may come and go."""

    def __init__(self) -> None:
        self.listener: Listener | None = None
        self.on_exit: list[Callable[[ProcessChannel], None]] = []
        """Each is called when a process has ended, before its channel is closed."""
        self.has_room: list[Callable[[ProcessChannel], bool]] = []
        """Each says whether its part of the node could now keep what the process holds."""
        self.log_of: Callable[[str, int, int], Callable[[list[str]], None]] = lambda *_: lambda lines: None
        """Takes a model, its version and a process id, and returns where its lines go."""
        self.folders, self.stops = OwnFolders(), Stops()
        self.links: set[LinkChannel] = set()
        self._open: dict[int, ProcessChannel] = {}
        self._waking: list[str] = []  # the model of each wake that this node's gateway waits for

    def __iter__(self) -> Iterator[ProcessChannel]:
        return iter(tuple(self._open.values()))

    def mismatched(self) -> list[str]:
        """The models of which a process has turned off the compiled form."""
        return sorted({channel.model for channel in self if channel.activity.has_mismatch})

    def may_end(self, key: tuple[str, int]) -> bool:
        """Whether nothing is lost if the processes of this model and version end now."""
        return all(
            not channel.activity.has_mismatch and all(has_room(channel) for has_room in self.has_room)
            for channel in self
            if (channel.model, channel.version) == key
        )

    def started(self, channel: ProcessChannel) -> None:
        """Its links work from now on, since an app may call them while it loads."""
        self.links.update(channel.links)
        if channel.links and self.listener is not None:
            self.listener.links_changed()

    def opened(self, channel: ProcessChannel, signature: Signature | None) -> None:
        """The process has loaded its model, or its signature has changed."""
        channel.signature = signature
        self._open[channel.number] = channel
        self._update_link_waits(channel)
        if self.listener is not None:
            self.listener.channel_opened(channel)

    @contextmanager
    def waking(self, model: str) -> Iterator[None]:
        """The context in which this node's gateway waits for a sleeping model."""
        self._waking.append(model)
        self._update_link_waits(*self)
        try:
            yield
        finally:
            self._waking.remove(model)
            self._update_link_waits(*self)

    def _update_link_waits(self, *channels: ProcessChannel) -> None:
        """A chain of links is followed as far as its callers run on this node."""

        def targets_of(caller: str) -> list[str]:
            return [link.target for link in self.links if link.caller == caller]

        for channel in channels:
            if channel.links:
                reached = reached_from((link.target for link in channel.links), targets_of)
                channel.link_waits.set(any(target in self._waking for target in reached))

    async def withdraw(self, channel: ProcessChannel, *, without_deadline: bool = False) -> None:
        if channel.number in self._open and self.listener is not None:
            await self.listener.channel_closes(channel, without_deadline=without_deadline)

    async def withdraw_if_idle(self, channel: ProcessChannel) -> bool:
        if channel.number in self._open and self.listener is not None:
            return await self.listener.close_if_idle(channel)
        return True

    def reopen(self, channel: ProcessChannel) -> None:
        """Undo `withdraw_if_idle`."""
        if channel.number in self._open and self.listener is not None:
            self.listener.channel_reopened(channel)

    def ended(self, channel: ProcessChannel) -> None:
        for notify in self.on_exit:
            notify(channel)
        self.links.difference_update(channel.links)
        if channel.links and self.listener is not None:
            self.listener.links_changed()
        if self._open.pop(channel.number, None) is not None and self.listener is not None:
            self.listener.channel_closed(channel)
