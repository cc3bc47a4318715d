"""Whether an app's threads and tasks still work after its responses. A drain waits for them.

Their stacks tell. The daemon flag does not: a thread inherits it from FastAPI's pool, and a loop
that never ends may lack it.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import inspect
import math
import queue
import threading
import traceback
from types import FrameType
from typing import Any, Final

from idunno.base.garbage import thread_frames

PERMANENT_S: Final = 900.0
"""A thread that has worked for so long is unlikely to end within a drain."""
_WAITS_FOR_WORK: Final = queue.Queue.get.__code__
_AWAITS_WORK: Final = asyncio.Queue.get.__code__
_TASK_OF_A_POOL: Final = concurrent.futures.thread._WorkItem.run.__code__


class AppThreads:
    """Create it when the app has started. `folder` has its code."""

    def __init__(self, folder: str, loop: asyncio.AbstractEventLoop) -> None:
        self._folder, self._loop = f"{folder}/", loop
        self._since_s = dict.fromkeys(self._working(), -math.inf)
        """Since when each has worked. One that has ever since the start is a permanent loop."""
        self._were_busy = False

    def are_busy(self, now_s: float) -> bool:
        """False only the second time that none works: a thread may be between two tasks."""
        were_busy, self._were_busy = self._were_busy, self.has_work(now_s)
        return were_busy or self._were_busy

    def has_work(self, now_s: float) -> bool:
        self._since_s = {one: self._since_s.get(one, now_s) for one in self._working()}
        return any(now_s - since_s < PERMANENT_S for since_s in self._since_s.values())

    def _working(self) -> set[object]:
        frames = thread_frames()
        others = (one for one in threading.enumerate() if one is not threading.main_thread())
        threads = (one for one in others if one.ident in frames and self._is_at_work(frames[one.ident]))
        return {*threads, *filter(self._is_task_at_work, asyncio.all_tasks(self._loop))}

    def _is_task_at_work(self, task: asyncio.Task[Any]) -> bool:
        """Whether it was created for a function of the app, which does not wait for work."""
        codes = []
        awaited: Any = task.get_coro()
        while (code := getattr(awaited, "cr_code", None)) is not None:
            codes.append(code)
            awaited = awaited.cr_await
        return bool(codes) and codes[0].co_filename.startswith(self._folder) and _AWAITS_WORK not in codes

    def _is_at_work(self, top: FrameType) -> bool:
        codes = [frame.f_code for frame, _ in traceback.walk_stack(top)]
        own = [code for code in codes if code.co_filename.startswith(self._folder)]
        if own and own[-1].co_flags & inspect.CO_GENERATOR:  # the body of a response, which counts by itself
            return False
        for code in codes:
            if code is _WAITS_FOR_WORK:
                return False
            if code is _TASK_OF_A_POOL or code in own:
                return True
        return False
