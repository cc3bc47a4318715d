"""Whether an app's threads still work after its responses, so that a drain waits for them.

Their stacks tell. The daemon flag does not: a thread inherits it from FastAPI's pool, and a loop
that never ends may lack it.
"""

from __future__ import annotations

import concurrent.futures.thread
import math
import queue
import threading
import traceback
from types import FrameType
from typing import Final

from idunno.base.garbage import thread_frames

PERMANENT_S: Final = 900.0
"""A thread that has worked for so long is unlikely to end within a drain."""
_WAITS_FOR_WORK: Final = queue.Queue.get.__code__
_TASK_OF_A_POOL: Final = concurrent.futures.thread._WorkItem.run.__code__


class AppThreads:
    """Create it when the app has started. `folder` has its code."""

    def __init__(self, folder: str) -> None:
        self._folder = f"{folder}/"
        self._since_s = dict.fromkeys(self._working(), -math.inf)
        """Since when each has worked. One that has ever since the start is a permanent loop."""
        self._were_busy = False

    def are_busy(self, now_s: float) -> bool:
        """False only the second time that none works: a thread may be between two tasks."""
        were_busy, self._were_busy = self._were_busy, self.count_busy(now_s) > 0
        return were_busy or self._were_busy

    def count_busy(self, now_s: float) -> int:
        self._since_s = {one: self._since_s.get(one, now_s) for one in self._working()}
        return sum(now_s - since_s < PERMANENT_S for since_s in self._since_s.values())

    def _working(self) -> set[threading.Thread]:
        frames = thread_frames()
        others = (one for one in threading.enumerate() if one is not threading.main_thread())
        return {one for one in others if one.ident in frames and self._is_at_work(frames[one.ident])}

    def _is_at_work(self, top: FrameType) -> bool:
        for frame, _ in traceback.walk_stack(top):
            if frame.f_code is _WAITS_FOR_WORK:
                return False
            if frame.f_code is _TASK_OF_A_POOL or frame.f_code.co_filename.startswith(self._folder):
                return True
        return False
