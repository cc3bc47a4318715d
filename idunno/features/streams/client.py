# Client methods for streams, which run a model between two topics.
from __future__ import annotations

import asyncio
from typing import Final, Literal

from idunno.base.errors import NotFound, Unconfirmed
from idunno.client.connection.base import Base
from idunno.features.streams.api import (
    ADD_STREAM,
    LEASE_S,
    MAX_FAILURES,
    PAUSE_STREAM,
    REMOVE_STREAM,
    RESUME_STREAM,
    STREAMS,
    AddStream,
    ByName,
    Stopped,
    StreamInfo,
)
from idunno.features.streams.core.specs import spec_of
from idunno.wire.calls import Empty

START_S: Final = 15.0
"""How long to wait for a stream's first report: its process starts, and a broker may time out."""
POLL_S: Final = 0.2


class Streams(Base):
    async def add_stream(
        self,
        name: str,
        model: str,
        *,
        source: str,
        target: str,
        dead_letters: str = "",
        group: str = "",
        start: Literal["earliest", "latest"] = "earliest",
        max_failures: int = MAX_FAILURES,
        wait: bool = True,
    ) -> StreamInfo:
        """Create or update a stream, which runs a model or application between two topics.

        Only admins may. The defaults are the target's name with `.dlq` for `dead_letters`, and
        `idunno-NAME` for the consumer `group`. A group without offsets begins at `start`. The
        stream waits if the model fails on more than `max_failures` messages in a row (0:
        never). With `wait`, this waits some seconds for the first report, so `reason` shows a
        problem such as a wrong host. See `idunno docs streams`. Raises InvalidArgument,
        NotFound, Conflict, Exhausted.

        >>> source, target = "kafka://k1/images", "kafka://k1/labels"
        >>> await cluster.add_stream("scores", "digits", source=source, target=target)
        """
        spec = spec_of(name, model, source, target, dead_letters, group, start=start, max_failures=max_failures)
        await self._call(ADD_STREAM, AddStream(spec))
        return await self._started(name, START_S if wait else 0.0)

    async def streams(self) -> list[StreamInfo]:
        """List the streams, with their state and lag.

        >>> {one.name: one.lag for one in await cluster.streams()}
        """
        return (await self._call(STREAMS, Empty())).streams

    async def pause_stream(self, name: str) -> None:
        """Stop a stream until `resume_stream`, and wait until it has finished its batch.

        Raises NotFound, Unconfirmed (it is paused, but its node does not respond).

        >>> await cluster.pause_stream("scores")
        """
        _check_stopped(name, "paused", await self._call(PAUSE_STREAM, ByName(name)))

    async def resume_stream(self, name: str, *, wait: bool = True) -> StreamInfo:
        """Continue a stream from its committed offsets.

        This also lets the present owners of its model see the messages. `wait` is as for
        `add_stream`. Raises NotFound.

        >>> (await cluster.resume_stream("scores")).state
        """
        await self._call(RESUME_STREAM, ByName(name))
        return await self._started(name, START_S if wait else 0.0)

    async def remove_stream(self, name: str) -> None:
        """Remove a stream, and wait until it has finished its batch.

        Its topics and offsets stay in the broker. Raises NotFound, and Unconfirmed as
        `pause_stream` does.

        >>> await cluster.remove_stream("scores")
        """
        _check_stopped(name, "removed", await self._call(REMOVE_STREAM, ByName(name)))

    async def _started(self, name: str, wait_s: float) -> StreamInfo:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + min(wait_s, self._deadline().total_s)
        while True:
            info = next((one for one in await self.streams() if one.name == name), None)
            if info is None:
                raise NotFound(f"stream {name} was removed meanwhile: see `idunno stream ls`")
            if info.state != "starting" or loop.time() >= end_s:
                return info
            await asyncio.sleep(POLL_S)


def _check_stopped(name: str, done: str, stopped: Stopped) -> None:
    if stopped.silent:
        raise Unconfirmed(
            f"stream {name} is {done}, but {stopped.silent} has not confirmed that its process has stopped; it takes "
            f"no more messages after {LEASE_S:g} s; see `idunno members`"
        )
