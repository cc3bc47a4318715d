"""The exceptions that Flask and Django turn into a response themselves.

They only send a signal, and log the exception. That often prints nothing: without DEBUG, Django's
default is a mail, and many apps log to a file, which ends with the process.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from contextlib import suppress


def report_caught_errors(receiver: Callable[..., None]) -> None:
    """Call `receiver` with the signal's sender, while such an exception is being handled."""
    for name in ("flask.signals", "django.core.signals"):
        if name in sys.modules:
            with suppress(RuntimeError):  # an old Flask without blinker
                sys.modules[name].got_request_exception.connect(receiver)


def prints_errors(sender: object) -> bool:
    """Whether the app's logging prints them. Flask's sender is the app, and Django's is None."""
    logger = getattr(sender, "logger", None) or logging.getLogger("django.request")
    if not isinstance(logger, logging.Logger) or not logger.isEnabledFor(logging.ERROR):
        return False
    handlers = list(logger.handlers)
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        handlers += logger.handlers
    return not handlers or any(map(_prints, handlers))  # without any, `logging` itself prints


def _prints(handler: logging.Handler) -> bool:
    if not isinstance(handler, logging.StreamHandler) or isinstance(handler, logging.FileHandler):
        return False
    needs_debug = any(type(one).__name__ == "RequireDebugTrue" for one in handler.filters)
    if needs_debug and not sys.modules["django.conf"].settings.DEBUG:
        return False
    return handler.level <= logging.ERROR
