# What only HTTP can refuse. Most have the code of an invalid
# argument, and a status of their own.
from __future__ import annotations

from idunno.base.errors import InvalidArgument, NotFound, Unauthenticated


class MethodNotAllowed(InvalidArgument):
    """The route exists for other methods, which are in `allowed`."""

    http_status = 405

    def __init__(self, method: str, path: str, allowed: str) -> None:
        super().__init__(f"{path} takes {allowed}, not {method}")
        self.allowed = allowed


class WrongKey(Unauthenticated):
    """The answer waits for `delay_s`, so that nobody can try many keys."""

    def __init__(self, text: str, delay_s: float) -> None:
        super().__init__(text)
        self.delay_s = delay_s


class NoRoute(NotFound):
    """No route has this path."""


class TooSlow(InvalidArgument):
    """The request did not arrive in time."""

    http_status = 408


class UnsupportedEncoding(InvalidArgument):
    """The body is packed in a way that is not read."""

    http_status = 415


class HeadTooLarge(InvalidArgument):
    """The request line and headers pass their limit."""

    http_status = 431


class NotImplementedYet(InvalidArgument):
    """The protocol has it, this server does not."""

    http_status = 501
