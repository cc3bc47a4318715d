# An event loop in a thread of its own, for programs without asyncio.
#
# Rule 1: no caller waits for a loop that can no longer run (closed, after a fork, at the end of the
#         program). `run` raises at once.
# Rule 2: the loop works as long as any thread of the program does, even after the main thread has
#         ended.
from __future__ import annotations

import asyncio
import concurrent.futures.thread as pools
import contextlib
import os
import sys
import threading
import weakref
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from typing import Any, Final

END_S: Final = 3.0
"""The time that cancelled work has to end. A cancelled put has 2 s of it to tell the cluster that
it was given up (sdfs/client/file_client.py, CANCELLED_S)."""


class Pool(pools.ThreadPoolExecutor):  # asyncio accepts no other kind
    """Threads for work that would hold up the loop.

    Python's own pool accepts no work once the main thread has ended; this one does.
    """

    def submit[**P, T](self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        try:
            return super().submit(work, *args, **kwargs)
        except RuntimeError:
            # Otherwise no thread could be made. The work is in the queue then, and must not run
            # twice.
            if not pools._shutdown:
                raise
        # Run the work right here, in the loop's thread. This blocks the loop, but so late in a
        # program a new thread cannot be started everywhere.
        done: Future[T] = Future()
        done.set_result(work(*args, **kwargs))  # an error goes straight to the caller
        return done


class Closed(RuntimeError):
    """Nothing can run in this loop now; the message says why."""


class LoopThread:
    """A running event loop in a thread of its own. Raises RuntimeError when the program has
    ended."""

    def __init__(self) -> None:
        self._closed, self._process = False, os.getpid()
        self._check()  # at the end of the program a new thread would never report that it runs
        # Guards the start of work, and the closing. It is reentrant, because a finaliser may need
        # it in the thread that already holds it.
        self._lock = threading.RLock()
        self._calls: weakref.WeakSet[Coroutine[Any, Any, Any]] = weakref.WeakSet()
        self._items: set[AsyncGenerator[Any]] = set()  # the generators that callers iterate over
        self._loop, self._pool = asyncio.new_event_loop(), Pool()
        self._loop.set_default_executor(self._pool)
        self._thread = threading.Thread(target=self._loop.run_forever, name="idunno-client", daemon=True)
        self._thread.start()

    @property
    def closed(self) -> bool:
        """Whether nothing can run here now, for whatever reason."""
        return self._why_closed() is not None

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` in the loop and wait for it.

        An interrupt here (Ctrl-C) cancels the work. It is raised only when the work has ended,
        because the work may have something to undo in the cluster. Raises Closed, also when another
        thread closes the loop meanwhile.
        """
        future = self._begin(work)
        try:
            return future.result()
        except CancelledError:
            self._check()
            raise
        except BaseException:
            if not future.done():
                future.cancel()
                with contextlib.suppress(Closed, CancelledError):  # `close` in another thread waits for the work
                    self._begin(_end([work])).result()
            raise

    def _begin[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        try:
            if threading.current_thread() is self._thread:
                raise RuntimeError(
                    "a callback cannot call the connection that it was called from: use connect_async there"
                )
            self._check()  # before the lock: the child of a fork might wait for that for ever
            with self._lock:
                self._check()
                self._calls.add(work)
                return asyncio.run_coroutine_threadsafe(work, self._loop)
        except RuntimeError:
            work.close()
            raise

    def post(self, work: Callable[[], object]) -> None:
        """Run `work` in the loop soon, without waiting. This is for finalisers, in any thread."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(work)

    def iterate[T](self, items: AsyncGenerator[T]) -> Iterator[T]:
        """Yield the items. Each is requested only when the caller wants it."""
        self._items.add(items)  # otherwise they might be collected together with the code that ends them here
        try:
            while (item := self.run(_next(items))) is not None:
                yield item[0]
        finally:
            # Do not wait here: garbage may be collected in any thread, even in one that holds a
            # lock for which the loop waits.
            if not self.closed:  # `close` has ended the items too
                self.post(lambda: self._loop.create_task(self._close_items(items)))

    async def _close_items(self, items: AsyncGenerator[Any]) -> None:
        try:
            await items.aclose()
        finally:
            self._items.discard(items)

    def close(self, last: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """End all running work, then run `last`. Callers that wait for work here get Closed."""
        if self._why_closed() is not None:
            return
        if threading.current_thread() is self._thread:  # a finaliser runs here, and the thread cannot wait for itself
            threading.Thread(target=self.close, args=(last,), name="idunno-close").start()
            return
        with self._lock:
            if self._closed:
                return
            self._closed = True
        try:
            asyncio.run_coroutine_threadsafe(_finish(list(self._calls), self._items, last), self._loop).result()
        finally:
            self._pool.shutdown()  # the loop must still run, because the pool tells it when work ends
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def _check(self) -> None:
        if (why := self._why_closed()) is not None:
            raise Closed(why)

    def _why_closed(self) -> str | None:
        if self._closed:
            return "this connection is closed: call idunno.connect again"
        if self._process != os.getpid():  # a fork's child has none of its parent's threads
            return "this connection was made before a fork: call idunno.connect in this process too"
        if sys.is_finalizing():  # Python has stopped the thread
            return "the program has ended: use the cluster earlier, or in an `atexit` function"
        return None


async def _next[T](items: AsyncGenerator[T]) -> tuple[T] | None:
    try:
        return (await anext(items),)
    except StopAsyncIteration:
        return None


async def _end(works: Collection[Coroutine[Any, Any, Any]]) -> None:
    """Cancel these, each only once, and let them undo what they have begun."""
    tasks = [task for task in asyncio.all_tasks() if task.get_coro() in works]
    for task in tasks:
        if not task.cancelling():
            task.cancel()
    if tasks:
        await asyncio.wait(tasks, timeout=END_S)


async def _finish(
    works: Collection[Coroutine[Any, Any, Any]],
    left: Collection[AsyncGenerator[Any]],
    last: Callable[[], Coroutine[Any, Any, None]] | None,
) -> None:
    """End everything in this loop, also the async generators that were `left` half-way."""
    await _end(works)
    try:
        if last is not None:
            await last()
    finally:
        others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        # Each of these also ends the generators that it iterates over itself. The loop would end
        # all of them at once, and report an error.
        await asyncio.gather(*[items.aclose() for items in list(left)], return_exceptions=True)
        await asyncio.get_running_loop().shutdown_asyncgens()
