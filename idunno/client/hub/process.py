# The process that talks to the hub for a client. Its argument is a Request, and it prints Reports.
#
# Rule 1: it ends when its standard input closes, so it never outlives the client.
# Rule 2: no text leaves it with the token or a signed URL in it.
from __future__ import annotations

import logging
import os
import re
import signal
import sys
import threading
from contextlib import suppress

import msgspec
from huggingface_hub import get_token
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InternalError
from idunno.client.hub.fetch import fetch
from idunno.client.hub.messages import Failed, Note, Report, Request

_PRINTING = threading.Lock()


def without_secrets(text: str, token: str) -> str:
    """Libraries quote headers and URLs in their errors."""
    for part in token.split():
        text = text.replace(part, "***")
    return re.sub(r"(https?://)(?:[^/\s]*@)?([^?\s]*)(?:\?\S*)?", r"\1\2", re.sub(r"Bearer .*", "Bearer ***", text))


def _print(report: Report) -> None:
    if isinstance(report, Note | Failed):
        report = replace(report, text=" ".join(without_secrets(report.text, get_token() or "").split()))
    with _PRINTING, suppress(BrokenPipeError):  # the client is gone, which ends this process
        sys.stdout.buffer.write(b"\n" + msgspec.json.encode(report) + b"\n")
        sys.stdout.buffer.flush()


class _Warnings(logging.Handler):
    """They say why a download waits."""

    def emit(self, record: logging.LogRecord) -> None:
        _print(Note(f"hub: {record.getMessage()}"))


def _interrupt_at_end_of_input() -> None:
    os.read(0, 1)
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def main() -> None:
    logger = logging.getLogger("huggingface_hub")
    logger.handlers, logger.propagate = [_Warnings(logging.WARNING)], False
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits that it is ignored
    with suppress(KeyboardInterrupt):
        threading.Thread(target=_interrupt_at_end_of_input, daemon=True).start()
        try:
            _print(fetch(msgspec.json.decode(sys.argv[1], type=Request), _print))
        except IdunnoError as error:
            _print(Failed(error.code, str(error)))
        except Exception as error:  # noqa: BLE001 - a traceback could show the token
            _print(Failed(InternalError.code, f"the download has failed: {type(error).__name__}: {error}"))
    os._exit(0)  # without waiting for the library's threads


if __name__ == "__main__":
    main()
