"""Advice for a container whose log has a 500, but not its cause.

In the sandbox, idunno prints what a framework catches. A container's server is out of its reach.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator
from typing import Final

from idunno.features.model_logs.core.failed_requests import has_status
from idunno.features.model_logs.core.responses import NodeLines

CAUSE_US: Final = 3_000_000
"""How long a traceback may precede the line of its request, which may have another node's clock."""
NO_TRACEBACK: Final = (
    "the container has printed no traceback for its last 500: have the app log its exceptions to standard error. "
    "With DEBUG = False, Django needs this in its settings:\n"
    '  LOGGING = {"version": 1, "disable_existing_loggers": False, '
    '"handlers": {"stderr": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["stderr"]}}\n'
    "For other frameworks, see `idunno docs logs-and-traces`"
)


def hint_for(sent: Collection[NodeLines], container_versions: Container[int]) -> str:
    """`sent`: the responses of all nodes. Returns "" if there is nothing to advise."""
    failed_us = max((at_us for one in sent for at_us in _times_of_500(one, container_versions)), default=0)
    traceback_us = max((one.traceback_us for one in sent), default=0)
    return NO_TRACEBACK if failed_us and traceback_us < failed_us - CAUSE_US else ""


def _times_of_500(sent: NodeLines, versions: Container[int]) -> Iterator[int]:
    times_us = {one.times_us[0] for one in sent.errors if one.category == "request" and has_status(one.kind, 500)}
    return (line.at_us for line in sent.lines if line.at_us in times_us and line.source.version in versions)
