# Errors specific to HTTP. Most have the code invalid-argument, and a status of their own.
from __future__ import annotations

from idunno.base.errors import InvalidArgument, ModelFailed, NotFound, Unauthenticated


class MethodNotAllowed(InvalidArgument):
    """The route exists for other methods, which are in `allowed`."""

    http_status = 405

    def __init__(self, method: str, path: str, allowed: str) -> None:
        super().__init__(f"{path} takes {allowed}, not {method}")
        self.allowed = allowed


class WrongKey(Unauthenticated):
    """The response is delayed by `delay_s`, to slow down key guessing."""

    def __init__(self, text: str, delay_s: float) -> None:
        super().__init__(text)
        self.delay_s = delay_s


class NoRoute(NotFound):
    """No route has this path."""


class TooSlow(InvalidArgument):
    """The request did not arrive in time."""

    http_status = 408


class UnsupportedEncoding(InvalidArgument):
    """The body has an unsupported Content-Encoding."""

    http_status = 415


class Misdirected(InvalidArgument):
    """This connection does not serve the request's host."""

    http_status = 421


class HeadTooLarge(InvalidArgument):
    """The request line and headers exceed their limit."""

    http_status = 431


class Unsupported(InvalidArgument):
    """The protocol has it, this server does not."""

    http_status = 501


class BadGateway(ModelFailed):
    """A web app gave no valid response. Its callers would take a 422 for the app's own."""

    http_status = 502
