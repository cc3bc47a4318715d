# Every error that a caller may see.
#
# Rule 1: there are few classes. Each has a stable code, and says whether the request may have had
#         an effect. Its message ends with the next step, if there is one. The message may change,
#         the code may not.
# Rule 2: an error crosses the wire as (code, text, cause), and arrives as the class of its code.
# Rule 3: a bug is an AssertionError. It is logged with its traceback, and never turned into one of
#         these on purpose.
# Rule 4: code decides by an error's class and fields, never by its message (causes/cause.py).
from __future__ import annotations

from typing import ClassVar, Final, Self

from idunno.base.causes import previous_release
from idunno.base.causes.cause import NO_CAUSE, Cause, Why, is_of_environment


class IdunnoError(Exception):
    """The base class of all idunno errors."""

    code: ClassVar[str] = "internal"
    http_status: ClassVar[int] = 500
    may_have_happened: ClassVar[bool] = True  # False only when the request certainly had no effect
    # True: the same request, with the same request id, may be sent again as it is.
    retryable: ClassVar[bool] = False
    cause: Cause = NO_CAUSE

    @classmethod
    def of_row(cls, row: int, reason: str, kind: str = "") -> Self:
        """The error of a request of several rows, which has failed for this one."""
        return cls(f"row {row}: {reason}").because(kind, row, reason)

    def because(self, kind: str, row: int = -1, reason: str = "", response: str = "") -> Self:
        """This error, with a Cause of these fields."""
        self.cause = Cause(kind, row, reason, response)
        return self

    @property
    def bad_row(self) -> tuple[int, str] | None:
        """The position of the row that is to blame, and why."""
        return (self.cause.row, self.cause.reason) if self.cause.row >= 0 else None


class InvalidArgument(IdunnoError, ValueError):
    """The request is invalid, whoever sends it and whenever. Fix it before sending it again."""

    code, http_status, may_have_happened = "invalid-argument", 400, False


class RowsInteract(InvalidArgument):
    """Rows that were split turn out to affect each other, so the results so far are wrong too."""

    def __init__(
        self,
        text: str = "the model's rows affect each other, which no earlier check has shown: set batch = "
        '"request" in its .toml file to run all rows in one call, or batch = false to run each by itself',
    ) -> None:
        super().__init__(text)


class DecodeError(IdunnoError):
    """A message or file could not be decoded. This is the only error that a decoder raises."""

    code, http_status, may_have_happened = "malformed", 400, False


class Unauthenticated(IdunnoError):
    """The caller is not authenticated: its certificate is missing or revoked, or its token is
    wrong, expired or revoked. Log in or join with a new token, or create a new HTTP key."""

    code, http_status, may_have_happened = "unauthenticated", 401, False


class PermissionDenied(IdunnoError, PermissionError):
    """The user is authenticated, but is not allowed to perform this operation. Ask the user that
    the message names."""

    code, http_status, may_have_happened = "permission-denied", 403, False


class NotFound(IdunnoError, LookupError):
    """No file, version, model, job or node with that name exists. Check with `idunno ls`, `models`,
    `jobs` or `members`."""

    code, http_status, may_have_happened = "not-found", 404, False


class Conflict(IdunnoError):
    """The request conflicts with the current state: for example, the name is in use, or the version
    is not the expected one."""

    code, http_status, may_have_happened = "conflict", 409, False


class ModelStopped(Conflict):
    """A change would run a model that is stopped. It may succeed after `idunno start`."""


class NotReady(IdunnoError):
    """The resource exists but cannot serve yet, such as an undeployed model or a recovering node.
    Wait for what the message names."""

    code, http_status, may_have_happened, retryable = "not-ready", 503, False, False


class LoadFailed(NotReady):
    """A model was loaded on demand, and that has failed. Its requests need not wait any longer."""


class Exhausted(IdunnoError):
    """A limit was reached: a queue or disk is full, or there are too many connections. The message
    names the limit. Free something, or retry later."""

    code, http_status, may_have_happened = "exhausted", 429, False


class TooLarge(IdunnoError):
    """The request is too large. The message names the limit and how to send more data."""

    code, http_status, may_have_happened = "too-large", 413, False


WHEN_FULL: Final = (
    "delete files, keep fewer versions (`idunno retain`), empty the trash (`idunno trash empty`), or add a node"
)
"""The last step of an Exhausted error when the nodes' disks have no room."""
WHEN_MANY_OPEN: Final = "allow more open files (`ulimit -n`, or LimitNOFILE= for systemd) and start it again"
"""The last step when a process may open no more files."""
WHEN_NO_PORT: Final = "set `listen` in node.toml to an address of this machine and a free port"
"""The last step of a node that cannot listen where it was told to."""
WHEN_AWAY: Final = "`idunno status` says why nodes are away"
WHEN_CUT_OFF: Final = "`idunno doctor` tests the links, and names the remedy"
"""The next step when a link between nodes carries no data."""


def when_left_out(reasons: str) -> str:
    """The next step when no node accepts content. Omitted if `reasons` already has a better one."""
    return "" if WHEN_MANY_OPEN in reasons else f"; {WHEN_FULL}"


class NotLeader(IdunnoError):
    """This node is not the leader. The error is internal: callers retry on another node, using the
    leader's name in the message as a hint."""

    code, http_status, may_have_happened, retryable = "not-leader", 503, False, True


class NoQuorum(IdunnoError):
    """Too many nodes are down: no leader can be elected, or no majority responds. Start them, or
    run `idunno recover` if they are lost."""

    code, http_status, may_have_happened, retryable = "no-quorum", 503, False, True


CATCHING_UP: Final = "this node has just started and has not caught up with the cluster yet: use another node, or wait"
"""Why a node accepts no credentials and serves no predictions right after it starts."""

WHEN_MOVED: Final = "if all addresses have changed, start each node with `idunno node run --seed OTHER_HOST:PORT`"
WHEN_LOST: Final = f"{WHEN_MOVED}; if too many voters are lost for good, see `idunno recover`"
"""The last step of a NoQuorum, unless the caller only had too little time."""


def quorum_lost(why: str) -> NoQuorum:
    return NoQuorum(f"{why}; {WHEN_LOST}").because(Why.QUORUM_LOST)


class Unavailable(IdunnoError):
    """The node could not be reached. The request was not sent, so it is safe to retry. Try another
    node."""

    code, http_status, may_have_happened, retryable = "unavailable", 503, False, True


class Unconfirmed(IdunnoError):
    """The request was sent, but its outcome is unknown: it may have taken effect, or still may.
    Check before you retry."""

    code, http_status = "may-have-happened", 504


class ConnectionLost(Unconfirmed):
    """The connection broke before the response arrived. The request may have taken effect. Retry it
    if it is idempotent."""

    code, retryable = "connection-lost", True


class DeadlineExceeded(Unconfirmed):
    """The caller's timeout expired. The message says what the call was waiting for. Check whether
    it took effect, or raise the timeout."""

    code = "deadline-exceeded"


class Cancelled(IdunnoError):
    """The operation was cancelled by the caller, or by another authorized user. Check what has
    taken effect."""

    code, http_status = "cancelled", 499


class StaleTerm(IdunnoError):
    """A request was refused because it came from a former leader. The new leader sends its own."""

    code, http_status, may_have_happened = "stale-term", 409, False


class Corrupt(IdunnoError):
    """Stored data differs from what was written. The message names the file or block. Follow the
    step that it gives."""

    code, http_status, may_have_happened = "corrupt", 500, False


class DiskFailed(IdunnoError):
    """A disk operation failed: the disk is full, or the device has an error. The message includes
    the operating system's error. Free space, or replace the disk."""

    code, http_status = "disk-failed", 507


class ModelFailed(IdunnoError):
    """The model could not be loaded, rejected a batch, or crashed. The message includes the model's
    own error."""

    code, http_status, may_have_happened = "model-failed", 422, False


class NoRoom(ModelFailed):
    """A model or its packages need more memory or disk than this node allows."""


class Incompatible(IdunnoError):
    """Two versions of idunno are incompatible, or the data belongs to another cluster. Upgrade what
    the message names."""

    code, http_status, may_have_happened = "incompatible", 409, False


class InternalError(IdunnoError):
    """A bug in idunno. The node's log has the details, under the id given in the message."""

    code = "internal"


def _all_classes() -> dict[str, type[IdunnoError]]:
    found: dict[str, type[IdunnoError]] = {}
    todo: list[type[IdunnoError]] = [IdunnoError]
    while todo:
        cls = todo.pop()
        todo.extend(cls.__subclasses__())
        if cls is not IdunnoError and "code" in vars(cls):
            assert cls.code not in found, f"two errors with code {cls.code}"
            found[cls.code] = cls
    return found


BY_CODE: dict[str, type[IdunnoError]] = _all_classes()
"""Every error class by its code. The codes are what crosses the wire."""


def undecided(error: IdunnoError) -> bool:
    """Whether this refusal of a retry leaves open the outcome of the first attempt, whose response
    was lost. That attempt may still be in flight, and find a different state when it arrives. Only
    an invalid request is always refused."""
    return not error.may_have_happened and not isinstance(error, InvalidArgument)


def from_code(code: str, text: str, cause: Cause = NO_CAUSE) -> IdunnoError:
    """The error that was raised elsewhere. An unknown code (of a newer peer) becomes InternalError
    and keeps its name."""
    cls = BY_CODE.get(code)
    return (cls(text) if cls is not None else InternalError(f"{code}: {text}")).because(*cause)


def received(code: str, text: str, cause: Cause | None) -> IdunnoError:
    """The error in a message that a peer of 0.8.0 may have written."""
    return from_code(code, text, cause.shortened() if cause else previous_release.cause_in(code, text))


def kind_of(error: BaseException) -> str:
    """The kind of cause of an exception in a model's code, or of our error that reports one."""
    if isinstance(error, IdunnoError):
        if error.cause.kind or error.__cause__ is None or isinstance(error.__cause__, IdunnoError):
            return error.cause.kind
        error = error.__cause__
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    is_environment = isinstance(error, MemoryError) or is_of_environment(f"{type(error).__name__}: {error}")
    return Why.ENVIRONMENT if is_environment else ""
