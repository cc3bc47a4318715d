"""A loaded web app, as the runner sees it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from idunno.models.hosted.web import WebRequest

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

Message: TypeAlias = Mapping[str, Any]
"""An event of ASGI."""
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
HasLeft: TypeAlias = Callable[[], bool]
"""Whether a request's client has left. Any thread may call it."""
UPGRADE: Final = "idunno.upgrade"
"""The type of the event by which a container accepts a WebSocket. It has the `headers` of the 101,
the connected `socket`, and the bytes `received` after them."""


def never_leaves() -> bool:
    """The HasLeft of a request that idunno makes itself."""
    return False


class WebApp(Protocol):
    """An app whose event loop runs in another thread than the runner's."""

    loop: asyncio.AbstractEventLoop
    folder: Path
    """It has the app's code."""
    threads: int
    """For its handlers."""
    is_in_process: bool
    """False: its code runs in a container."""
    threads_variable: str
    """As in AppContainer."""
    is_closed: bool

    def call_soon(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Call it in `loop`, with the context variables that the app's start has set."""

    async def serve(self, request: WebRequest, receive: Receive, send: Send, has_left: HasLeft = never_leaves) -> None:
        """Run one request, in `loop`. `receive` gives the whole body at once, unless it is a
        container's upload. `send` does nothing after a disconnect. If the client leaves while the
        request waits for its turn, it is not run, and nothing is sent.

        An exception of the app is printed. Before its response has begun, it becomes a 500. In the
        middle of one, it raises ModelFailed, as does a container that sends no valid response."""

    def begin(self, work: Coroutine[Any, Any, int]) -> Future[int]:
        """Run `work` in `loop`, from another thread."""

    async def status_of(self, request: WebRequest, body: bytes) -> int:
        """Run a request of idunno's own, in `loop`. A response that breaks off counts as 500."""

    def cpu_s(self) -> float:
        """The CPU time of this process and the app. In `loop`."""

    def watch_gpus(self, report: Callable[[bool], None]) -> None:
        """From now on, report whether it has GPUs of which it has yet to open one."""

    def error_since(self, time_s: float) -> str:
        """The last exception of a handler, with its type; "" if none is known since this time."""

    def close(self) -> None:
        """Run the app's shutdown handlers, for as long as they take. Not in `loop`."""
