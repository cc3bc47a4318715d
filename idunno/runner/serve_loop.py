"""Interleaves the agent's tasks and the gateway's requests in a model's process."""

from __future__ import annotations

import os
import select
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from idunno.ipc.activity import RUNNER_THREAD, Activity
from idunno.ipc.control import Request, Resume, Stop, Upcoming
from idunno.ipc.packets import Ended
from idunno.runner.agent_pipe import AgentPipe
from idunno.runner.jobs.ahead import Ahead
from idunno.runner.jobs.time_slicer import TimeSlicer
from idunno.runner.requests import RequestHandler
from idunno.runner.spinning import Spinner
from idunno.runner.stop.ending import ENDING

FREE_S: Final = 10.0
"""How long a process without work keeps the memory of its last calls for reuse."""
LINGER_S: Final = 0.001
"""After a response, wait this long for the next request before resuming a task. Otherwise each
request of a single client would wait for a chunk of the task."""


class ServeLoop:
    """The loop of the process: it waits for the agent and the gateway at once."""

    def __init__(self, pipe: AgentPipe, free_memory: Callable[[], None]) -> None:
        self.slicer = TimeSlicer()
        self.activity: Activity | None = None
        self.ahead = Ahead(pipe.upcoming)
        self._pipe, self._free_memory = pipe, free_memory
        self._channel: RequestHandler | None = None
        self._poll = select.poll()
        self._poll.register(pipe, select.POLLIN)

    def open(self, channel: RequestHandler) -> None:
        if self._channel is not None:
            self._poll.unregister(self._channel)
        self._channel = channel
        self._poll.register(channel, select.POLLIN)

    def requests(self) -> Iterator[Request]:
        """The agent's requests. Those of the gateway are served in between.

        Memory is freed after FREE_S without work. A busy model would have to fault it all in again.
        """
        has_worked, spinner = False, Spinner(self._poll.poll)
        while True:
            arrived = self._rest_in(spinner.poll, FREE_S * 1000 if has_worked else None)
            has_worked = bool(arrived)
            if not arrived:
                self._free_memory()
                has_worked = self._channel is not None and self._channel.expire_streams()
                continue
            is_from_agent = self._pipe.fileno() in dict(arrived)
            if self._channel is not None and len(arrived) > is_from_agent:
                self._serve(self._channel)
                self.ahead.expire(time.monotonic())
            if is_from_agent:
                request = self._pipe.read()
                if request is None:
                    ENDING.note_threads()
                    return
                if not isinstance(request, Stop | Upcoming):  # a late Stop was sent before our response arrived
                    yield request

    def pause(self) -> bool:
        """Serve online requests before the next chunk of a task. Returns whether it must stop."""
        wait_s = 0.0
        while self._channel is not None and not self.slicer.is_due(time.monotonic()):
            if not select.select([self._channel], [], [], wait_s)[0]:
                break
            self._wait_while_held()
            self._serve(self._channel)
            wait_s = LINGER_S
        self._wait_while_held()
        return self._pipe.stopped()

    def await_turn(self) -> float | None:
        """Serve online requests while a task is paused. Returns as AwaitTurn does."""
        while self._pipe.fileno() not in dict(self._rest_in(self._poll.poll)):
            if self._channel is not None:
                self._serve(self._channel)
        request = self._pipe.read()
        return request.turn_s if isinstance(request, Resume) else None

    def in_thread(self, work: Callable[[], Any]) -> Any:
        """Run `work`, which may read gigabytes, in a thread. Serve online requests meanwhile."""
        if self._channel is None:
            return work()
        ended, end = os.pipe()
        waiting = select.poll()  # beside many WebSockets, `ended` is too high for select(2)
        waiting.register(ended, select.POLLIN)
        waiting.register(self._channel.fileno(), select.POLLIN)
        try:
            with ThreadPoolExecutor(1) as thread:
                result = thread.submit(work)
                result.add_done_callback(lambda _: os.write(end, b"."))
                while self._channel is not None:
                    if ended in dict(self._rest_in(waiting.poll)):
                        break
                    self._serve(self._channel)
                return result.result()
        finally:
            os.close(ended)
            os.close(end)

    def _rest_in(
        self, poll: Callable[[float | None], list[tuple[int, int]]], timeout_ms: float | None = None
    ) -> list[tuple[int, int]]:
        """Wait for work, and then for the end of a hold (ipc/activity.py)."""
        if self.activity is not None:
            self.activity.rest(RUNNER_THREAD)
        arrived = poll(timeout_ms)
        self._wait_while_held()
        return arrived

    def _wait_while_held(self) -> None:
        if self.activity is not None:
            self.activity.wait_while_held()

    def _serve(self, channel: RequestHandler) -> None:
        try:
            if channel.serve_next():
                self.slicer.on_request(time.monotonic())
        except Ended:  # the node has ended, and ends this process, too
            self._poll.unregister(channel)
            self._channel = None
