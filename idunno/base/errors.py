# Every error that a caller may see.
#
# Rule 1: there are few classes. Each has a stable code, and says whether the request may have had
#         an effect. Its text ends in the next step where there is one. The text may change, the
#         code may not.
# Rule 2: an error crosses the wire as (code, text) and arrives as the class that was raised.
# Rule 3: a bug is an AssertionError. It is logged with its traceback, and never turned into one of
#         these on purpose.
from __future__ import annotations

from typing import ClassVar, Final


class IdunnoError(Exception):
    """The base of every error that a caller may see."""

    code: ClassVar[str] = "internal"
    http_status: ClassVar[int] = 500
    may_have_happened: ClassVar[bool] = True  # False only when the request certainly had no effect
    # True: the same request, with the same request id, may be sent again as it is.
    retryable: ClassVar[bool] = False


class InvalidArgument(IdunnoError, ValueError):
    """The request makes no sense, at any time and from any sender."""

    code, http_status, may_have_happened = "invalid-argument", 400, False


class DecodeError(IdunnoError):
    """Bytes that are not what they should be. Raised by every decoder, for any bytes at all."""

    code, http_status, may_have_happened = "malformed", 400, False


class Unauthenticated(IdunnoError):
    """The peer is unknown: it has no certificate, a revoked one, or a wrong, expired or revoked
    token."""

    code, http_status, may_have_happened = "unauthenticated", 401, False


class PermissionDenied(IdunnoError, PermissionError):
    """The user is known, but may not do this."""

    code, http_status, may_have_happened = "permission-denied", 403, False


class NotFound(IdunnoError, LookupError):
    """There is no file, version, model, job or node of that name."""

    code, http_status, may_have_happened = "not-found", 404, False


class Conflict(IdunnoError):
    """The present state does not allow it: a name is in use, the version is not the expected one,
    or the state forbids it."""

    code, http_status, may_have_happened = "conflict", 409, False


class NotReady(IdunnoError):
    """It exists, and will or may serve later: an undeployed model, a node that is still
    recovering."""

    code, http_status, may_have_happened, retryable = "not-ready", 503, False, False


class Exhausted(IdunnoError):
    """A limit was reached: the queue or the disk is full, or there are too many connections. The
    text names the limit."""

    code, http_status, may_have_happened = "exhausted", 429, False


class TooLarge(IdunnoError):
    """More than one request may hold. The text names the limit, and the way for more."""

    code, http_status, may_have_happened = "too-large", 413, False


WHEN_FULL: Final = (
    "delete files, keep fewer versions (`idunno retain`), empty the trash (`idunno trash empty`), or add a node"
)
"""The last step of an Exhausted error when the nodes' disks have no room."""
WHEN_MANY_OPEN: Final = "allow more open files (`ulimit -n`, or LimitNOFILE= for systemd) and start it again"
"""The last step when a process may open no more files."""
WHEN_NO_PORT: Final = "set `listen` in node.toml to an address of this machine and a free port"
"""The last step of a node that cannot listen where it was told to."""


def when_left_out(reasons: str) -> str:
    """The last step when no node takes content, for these reasons. More room does not help if one
    of them names another step."""
    return "" if WHEN_MANY_OPEN in reasons else f"; {WHEN_FULL}"


class NotLeader(IdunnoError):
    """This node is not the coordinator's leader. This is internal: callers retry elsewhere, and the
    leader's name in the text is a hint."""

    code, http_status, may_have_happened, retryable = "not-leader", 503, False, True


class NoQuorum(IdunnoError):
    """No leader can be elected or no majority answers: too many nodes are away."""

    code, http_status, may_have_happened, retryable = "no-quorum", 503, False, True


CATCHING_UP: Final = "this node has just started and has not caught up with the cluster yet: ask another node, or wait"
"""Why a node accepts no credential and answers no prediction after its start."""

WHEN_LOST: Final = "if too many voters are lost for good, see `idunno recover`"
"""The last step of a NoQuorum, unless the caller only had too little time."""


class Unavailable(IdunnoError):
    """The other side could not be reached. The request was certainly not sent."""

    code, http_status, may_have_happened, retryable = "unavailable", 503, False, True


class Unconfirmed(IdunnoError):
    """The request was sent, and its fate is unknown: it may have happened, or may still happen."""

    code, http_status = "may-have-happened", 504


class ConnectionLost(Unconfirmed):
    """The connection broke before the answer. The request may have happened. An idempotent one may
    be sent again."""

    code, retryable = "connection-lost", True


class DeadlineExceeded(Unconfirmed):
    """The time that the caller gave is over. The text says what the call was waiting for."""

    code = "deadline-exceeded"


class Cancelled(IdunnoError):
    """The caller stopped it, or another user who may do so."""

    code, http_status = "cancelled", 499


class StaleTerm(IdunnoError):
    """An order of a deposed leader was refused."""

    code, http_status, may_have_happened = "stale-term", 409, False


class Corrupt(IdunnoError):
    """The stored bytes are not those that were written. The text names the file or block."""

    code, http_status, may_have_happened = "corrupt", 500, False


class DiskFailed(IdunnoError):
    """The disk refused: it has no space, or the device has an error. The text contains the system's
    own words."""

    code, http_status = "disk-failed", 507


class ModelFailed(IdunnoError):
    """The model itself failed: it could not be loaded, rejected a batch, or died. The text contains
    the model's own message."""

    code, http_status, may_have_happened = "model-failed", 422, False


class Incompatible(IdunnoError):
    """Two versions of idunno cannot work together, or the data is of another cluster."""

    code, http_status, may_have_happened = "incompatible", 409, False


class InternalError(IdunnoError):
    """There is a bug on the other side. Its log has the details under the id in the text."""

    code = "internal"


def _all_classes() -> dict[str, type[IdunnoError]]:
    found: dict[str, type[IdunnoError]] = {}
    todo: list[type[IdunnoError]] = [IdunnoError]
    while todo:
        cls = todo.pop()
        todo.extend(cls.__subclasses__())
        if cls is not IdunnoError:
            assert cls.code not in found, f"two errors with code {cls.code}"
            found[cls.code] = cls
    return found


BY_CODE: dict[str, type[IdunnoError]] = _all_classes()
"""Every error class by its code. The codes are what crosses the wire."""


def undecided(error: IdunnoError) -> bool:
    """Whether this refusal of a second attempt leaves open what became of the first, whose answer
    was lost. The first may still be on its way, and find another state of things when it arrives.
    Only a request that makes no sense is refused whenever it arrives."""
    return not error.may_have_happened and not isinstance(error, InvalidArgument)


def from_code(code: str, text: str) -> IdunnoError:
    """The error that was raised elsewhere. An unknown code (of a newer peer) becomes InternalError
    and keeps its name."""
    cls = BY_CODE.get(code)
    return cls(text) if cls is not None else InternalError(f"{code}: {text}")
