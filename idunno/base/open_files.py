# How many files and connections this process may have open at once.
#
# Why: a shell or systemd allows a process 1,024, because select(2) knows no higher numbers. A node
#      waits by epoll. Each of its models, connections and reads takes some files, so it may use all
#      that the system allows.
from __future__ import annotations

import errno
import os
import resource
from contextlib import suppress
from typing import Final

from idunno.base.errors import WHEN_MANY_OPEN

USUAL_MAX: Final = 1024
"""The usual limit, which programs expect that may call select(2)."""
SHORT_SHARE: Final = 0.8
"""A share of the limit. Above it the next models and connections may fail."""


def raise_limit() -> None:
    """Allow this process as many open files as the system lets it have."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):  # some systems name a limit that they do not grant
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def lower_limit() -> None:
    """Give a child process, whose libraries may call select(2), the usual limit instead of the
    raised one."""
    soft, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft > USUAL_MAX:
        resource.setrlimit(resource.RLIMIT_NOFILE, (USUAL_MAX, most))


def shortage(share: float = SHORT_SHARE) -> str:
    """How many files are open and what to do, if that is more than `share` of the limit. Otherwise
    an empty string."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        count = len(os.listdir("/proc/self/fd"))
    except OSError as error:
        if error.errno != errno.EMFILE:
            return ""  # a system without /proc
        count = soft
    if soft == resource.RLIM_INFINITY or count <= soft * share:
        return ""
    return f"{count:,} of {soft:,} possible files and connections are open; {WHEN_MANY_OPEN}"
