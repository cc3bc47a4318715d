"""Judges whether another attempt at a failed load may succeed."""

from __future__ import annotations

import os
import re

from idunno.base.errors import IdunnoError
from idunno.ipc.control import Load
from idunno.runner.batching.rejections import is_oom
from idunno.runner.health.path import Unhealthy
from idunno.runner.interface.network_errors import network_hint
from idunno.sandbox.child.launcher import PACKAGES


def where_it_recurs(error: IdunnoError, request: Load) -> str:
    """Where a failed load would fail again. Nodes may differ in their packages and libraries."""
    if isinstance(error, Unhealthy) and request.signature is not None:  # it has passed before
        return ""
    cause = error.__cause__
    if cause is not None and network_hint(cause):  # a hub's client retries for minutes at each attempt
        return "everywhere"
    is_of_system = isinstance(cause, OSError) and not isinstance(cause, FileNotFoundError | PermissionError)
    if is_of_system or is_oom(str(error)):
        return ""
    has_packages = PACKAGES in os.environ
    is_of_code = isinstance(cause, SyntaxError | NameError | FileNotFoundError | KeyError | ArithmeticError)
    is_of_machine = type(cause) is ImportError or re.search(r"(?i)\.so\b|java|jvm", str(error))
    return "everywhere" if (has_packages or is_of_code) and not is_of_machine else "here"
