"""The online requests of a model's process. They bypass the agent, which has only the channel."""

from __future__ import annotations

import asyncio

from idunno.base.causes.cause import Cause
from idunno.ipc.activity import Symptom
from idunno.models.signature import Signature
from idunno.worker.child.hold import Holds
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels


class OnlineRequests:
    """Those of one process. Without a channel, as after its exit, it has none."""

    def __init__(self, channel: ProcessChannel | None, channels: ProcessChannels) -> None:
        self._channel, self._channels = channel, channels
        self.holds = Holds(channel.activity if channel else None)
        self._last_s = 0.0  # at its exit

    @property
    def has_channel(self) -> bool:
        return self._channel is not None

    @property
    def last_s(self) -> float:
        """As Runner.last_request_s. The process writes no time during a call of its model."""
        if self._channel is None:
            return self._last_s
        written_s = self._channel.activity.last_s
        return max(written_s, asyncio.get_running_loop().time()) if self.has_request else written_s

    @property
    def total_s(self) -> float:
        """The time spent on them."""
        return 0.0 if self._channel is None else self._channel.activity.requests_s

    @property
    def uncharged_s(self) -> float:
        """The time that counts in no task's timeout."""
        if self._channel is None:
            return 0.0
        return self.total_s + self.holds.total_s + self._channel.link_waits.total_s

    @property
    def has_request(self) -> bool:
        return self._channel is not None and self._channel.activity.request_since() is not None

    @property
    def has_batch(self) -> bool:
        return self._channel is not None and self._channel.activity.has_batch

    @property
    def has_long_work(self) -> bool:
        return self._channel is not None and self._channel.activity.has_long_work

    @property
    def has_work(self) -> bool:
        return self.has_request or self.has_long_work

    def is_idle_since(self, since_s: float) -> bool:
        return not self.has_work and self.last_s <= since_s

    def waiting_since_s(self, *, is_idle: bool) -> float | None:
        """Since when a request has made no progress; None: there is none. `is_idle`: the process
        has no task that could keep it from reading one."""
        if (channel := self._channel) is None:
            return None
        if not self.has_request:  # an idle process reads one at once, whatever its links do
            return channel.unread_since(asyncio.get_running_loop().time(), is_idle=is_idle)
        batch_s, web_s = channel.activity.batch_since(), channel.activity.web_since()
        if batch_s is not None:  # a web app pauses the timeouts of its requests by itself
            batch_s += channel.link_waits.total_after_s(batch_s)
        return min(filter(None, (batch_s, web_s)), default=None)

    def symptoms(self) -> list[Symptom]:
        return [] if self._channel is None else self._channel.activity.symptoms()

    def set_load_clock(self, excused_s: float) -> None:
        if self._channel is not None:
            self._channel.activity.set_excused(excused_s)

    def label(self, model: str, version: int, pid: int) -> None:
        """Name the loaded process, before the first `publish`."""
        if self._channel is not None:
            self._channel.model, self._channel.version = model, version
            self._channel.pid, self._channel.loaded_s = pid, asyncio.get_running_loop().time()

    def publish(self, signature: Signature | None) -> None:
        if self._channel is not None:
            self._channels.opened(self._channel, signature)

    async def withdraw(self, *, without_deadline: bool = False) -> None:
        if self._channel is not None:
            await self._channels.withdraw(self._channel, without_deadline=without_deadline)

    async def withdraw_if_idle(self, since_s: float) -> bool:
        """As in Runner."""
        if (channel := self._channel) is None:
            return True
        if not self.is_idle_since(since_s) or not await self._channels.withdraw_if_idle(channel):
            return False
        if self.is_idle_since(since_s):
            return True
        self._channels.reopen(channel)  # it has answered a request meanwhile
        return False

    def report_death(self, how: str, cause: Cause) -> None:
        if self._channel is not None:
            self._channel.report_death(how, cause)

    def end(self) -> None:
        """The process has exited."""
        if self._channel is not None:
            self._last_s = self.last_s
            self._channels.ended(self._channel)
            self._channel.close()
            self._channel = None
