# The base of all groups of client methods: the session, the file client, and timeouts.
#
# Rule 1: every method has a timeout: the cluster's `timeout_s` if one was given, otherwise the
#         default for its kind.
# Rule 2: each operation has one request id. The retries in the layers below keep it.
from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.causes.cause import Why
from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, Incompatible, NoQuorum
from idunno.coordinator.api import STATUS, UPGRADE_CHECK, Status, Upgrade
from idunno.scheduler.api.applications import HEAR_S, SPREAD_NEWS
from idunno.wire.calls import Empty, Method

if TYPE_CHECKING:
    from idunno.client.connection.session import Session
    from idunno.sdfs.client.file_client import FileClient

log = logging.getLogger("idunno.client")

REQUEST_S: Final = 30.0
"""The timeout for a read or a single change, long enough for several leader elections."""
TRANSFER_S: Final = 3_600.0
"""The timeout for a file or folder. It is enough for 360 GB at 100 MB/s."""
DEPLOY_S: Final = 300.0
"""The timeout for all workers to fetch and set up a model."""
JOB_S: Final = 86_400.0
"""The timeout for waiting for a job. The job keeps running after it."""
POLL_S: Final = 10.0
"""The length of one long poll. It is short, so that it does not hold up a node that is about to
stop."""
POLL_MARGIN_S: Final = 0.5
"""A poll near the deadline waits this much less, so that its response still arrives."""
POLL_PAUSE_S: Final = 0.1
"""The pause after a poll that returned at once without a change. It bounds the polling rate."""


def new_request() -> str:
    return uuid.uuid4().hex


class Deadline:
    """The deadline of one method call."""

    def __init__(self, given_s: float | None, default_s: float) -> None:
        self.total_s = default_s if given_s is None else given_s
        self._is_default = given_s is None
        self._loop = asyncio.get_running_loop()
        self._end_s = self._loop.time() + self.total_s

    def renew_default(self) -> None:
        """Restart the timeout, unless the caller has set it."""
        if self._is_default:
            self._end_s = self._loop.time() + self.total_s

    def extend_default(self, more_s: float) -> None:
        """Lengthen the timeout, unless the caller has set it."""
        if self._is_default:
            self.total_s += more_s
            self._end_s += more_s

    @property
    def remaining_s(self) -> float:
        """Negative once it has passed."""
        return self._end_s - self._loop.time()

    def left_s(self, what: str = "the request") -> float:
        """The seconds that are left. If none are, raises DeadlineExceeded, which names `what`."""
        left_s = self.remaining_s
        if left_s <= 0:
            raise DeadlineExceeded(f"{what} took more than {self.total_s:g} s: give a longer timeout")
        return max(0.001, round(left_s, 3))  # rounded, because users see it


def refuse_unless(action: str, *, yes: bool, refusal: Callable[[str], Exception] = Conflict) -> None:
    """Guard an effect that a call does not name. `action` follows "this would"."""
    if not yes:
        raise refusal(f"this would {action}: confirm it with yes=True in Python, or with `--yes` in a command")


class Base:
    _may_build = False  # whether a deploy may use this machine's Podman or Docker; never in a gateway

    def __init__(self, session: Session, files: FileClient, timeout_s: float | None) -> None:
        self.session = session
        self._file_client = files
        self._timeout_s = timeout_s
        self._confirm = refuse_unless  # a command puts its `confirm` here, which can ask a terminal
        self._error_limits: dict[str, str] = {}  # of the latest jobs that it has submitted, oldest first

    @property
    def file_client(self) -> FileClient:
        """Files as streams, ranges and pages, for code that is built on the client (idunno.fs)."""
        return self._file_client

    def _deadline(self, default_s: float = REQUEST_S) -> Deadline:
        return Deadline(self._timeout_s, default_s)

    async def _call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, deadline: Deadline | None = None
    ) -> A:
        deadline = deadline or self._deadline()
        return await self.session.call(method, request, timeout_s=deadline.left_s(method.name))

    async def _change_routes[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A], request: Q) -> A:
        """Like `_call`, for a change to what gateways serve or who may use them."""
        response = await self._call(method, request)
        await self._spread_news()
        return response

    async def _spread_news(self) -> None:
        """Wait until every node has applied the change, since the caller may use any node next."""
        try:
            await self.session.call(SPREAD_NEWS, Empty(), timeout_s=2 * HEAR_S)
        except IdunnoError as error:  # the change is made all the same, and reaches them by the log
            log.debug("not every node may know of the change yet: %s", error)

    async def _check_upgraded(self, machine_version: int, what: str) -> None:
        """Call this before a request with a field that older nodes would ignore. Raises
        Incompatible."""
        if (await self._call(STATUS, Status(own=True))).machine_version >= machine_version:
            return
        if (await self._call(UPGRADE_CHECK, Upgrade(check=True))).version < machine_version:  # the node may lag
            raise Incompatible(
                f"{what} needs state machine version {machine_version}: upgrade all nodes, then run `idunno upgrade`"
            )

    async def _poll[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Callable[[float], Q], deadline: Deadline
    ) -> A | None:
        """Make one long poll with `request(wait_s)`.

        Returns None on timeout. The caller then reports what it waited for.
        """
        try:
            left_s = deadline.left_s()
            wait_s = max(0.0, min(POLL_S, left_s - POLL_MARGIN_S))
            return await self.session.call(method, request(wait_s), timeout_s=left_s)
        except DeadlineExceeded:
            return None  # a poll changes nothing, and the session retried it until the deadline
        except NoQuorum as error:
            if error.cause.kind == Why.QUORUM_LOST:
                raise
            return None  # only the caller's own time has run out, during the last read
