"""Tells whether a container with GPUs has yet to open one, so that it may compute on the CPU."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Final

from idunno.models.hosted.devices import UNOPENED
from idunno.runner.interface.container import AppContainer

ASK_AGAIN_S: Final = 5.0
"""Each answer lists the open files of all processes of the container."""


def watch_gpus(container: AppContainer, report: Callable[[bool], None]) -> None:
    """Call it after a load. `report` gets True if no GPU is open, and False once one is: some apps
    open theirs at the first request."""
    if container.ignores_its_gpus():
        sys.stderr.write(f"warning: idunno: {UNOPENED}\n")
        report(True)
        threading.Thread(target=_await_opening, args=(container, report), name="GPU watch", daemon=True).start()


def _await_opening(container: AppContainer, report: Callable[[bool], None]) -> None:
    while container.wait(ASK_AGAIN_S) is None:
        if container.ignores_its_gpus() is False:
            report(False)
            return
