"""The filter of the dashboard's list of requests."""

from __future__ import annotations

import re

import msgspec

from idunno.base.errors import InvalidArgument


class RequestFilter(msgspec.Struct, frozen=True):
    """Which requests are wanted. An empty name stands for all."""

    model: str = ""
    client: str = ""
    status_min: int = 0
    status_max: int = 999
    owned: frozenset[str] = frozenset()  # `client` does not apply to these models

    def takes(self, model: str, client: str, status: int) -> bool:
        is_visible = self.client in ("", client) or model in self.owned
        return is_visible and self.model in ("", model) and self.status_min <= status <= self.status_max


def filter_of(model: str, status: str) -> RequestFilter:
    """`status`: as in 404 or 5xx. Both may be empty. Raises InvalidArgument."""
    if not status:
        return RequestFilter(model)
    if not re.fullmatch(r"[1-5]([0-9]{2}|xx)", status):
        raise InvalidArgument(f"the status is {status[:40]!r}: write one such as 404, or a class such as 5xx")
    return RequestFilter(model, status_min=int(status.replace("x", "0")), status_max=int(status.replace("x", "9")))
