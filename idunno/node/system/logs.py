# A node's log: one JSON object a line, in a file that is rotated.
#
# Rule 1: a line has {"time", "level", "node", "part", "text"} and the named fields of the record.
#         The text is a fixed phrase.
# Rule 2: the log takes at most LOG_BYTES_MAX * (LOG_FILES_KEPT + 1) on disk, and a line at most
#         LINE_BYTES_MAX.
# Rule 3: writing must not stop the node. A full disk costs log lines (the handler counts them), but
#         never holds up the loop.
# Rule 4: other programs (logrotate) may rename or remove the file. The next line goes to a new one,
#         without a signal.
# Rule 5: the log is copied and kept, so it holds no content of a request or response. Code that
#         logs a model's error logs its code. The exception messages (base/safe_logs.py) and the
#         last lines that a model has printed are left out here.
from __future__ import annotations

import json
import logging
import logging.handlers
import os
import sys
import time
from typing import Final

from idunno.base.safe_logs import kind_of, text_of, trace_of
from idunno.grep.log_tail import LogTail
from idunno.scheduler.state.printed_lines import without_lines

LOG_BYTES_MAX: Final = 16 * 1024 * 1024
LOG_FILES_KEPT: Final = 4
LINE_BYTES_MAX: Final = 16 * 1024
"""A traceback fits into this, and grep searches a line of this length as a whole."""

_STANDARD: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class JsonFormatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        seconds = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        line: dict[str, object] = {
            "time": f"{seconds}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "node": self._node,
            "part": record.name.removeprefix("idunno."),
            "text": text_of(record),
        }
        for name, value in vars(record).items():
            if name not in _STANDARD:
                shown = without_lines(value) if isinstance(value, str) else value
                line[f"other_{name}" if name in line else name] = shown  # "node" stays the one that writes
        if record.exc_info and record.exc_info[1] is not None:
            line["error"] = kind_of(record.exc_info[1])
            line["trace"] = trace_of(record.exc_info[1])
        text = json.dumps(line, default=str, ensure_ascii=False)
        if len(text) > LINE_BYTES_MAX:
            text = json.dumps({k: str(v)[:1000] for k, v in line.items()} | {"cut": len(text)})[:LINE_BYTES_MAX]
        return text


class ScreenFormatter(logging.Formatter):
    """Shows times as they are in the file, so that users can pass them to `idunno grep --since`."""

    converter = time.gmtime  # type: ignore[assignment]  # as the documentation of logging says
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def format(self, record: logging.LogRecord) -> str:
        line = f"{self.formatTime(record)} {record.levelname} {record.name} {text_of(record)}"
        error = record.exc_info[1] if record.exc_info else None
        return line if error is None else f"{line}\n{trace_of(error)}"


class RotatingLog(logging.handlers.RotatingFileHandler):
    """Counts the lines that could not be written. It does not print errors, because standard error
    may go to the same full disk."""

    lost = 0
    tail: LogTail | None = None
    """It gets each line first, so other nodes have those that a full disk loses."""
    _formatted: tuple[logging.LogRecord | None, str] = (None, "")

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._formatted = record, super().format(record)
            if self.tail is not None:
                self.tail.add(f"{self._formatted[1]}\n".encode(errors="backslashreplace"))
        except Exception:  # noqa: BLE001 - as in the handlers of logging: a wrong record must not stop its caller
            self.handleError(record)
        else:
            super().emit(record)
        finally:
            self._formatted = None, ""

    def format(self, record: logging.LogRecord) -> str:
        """The base class calls this twice for each line."""
        return self._formatted[1] if self._formatted[0] is record else super().format(record)

    def shouldRollover(self, record: logging.LogRecord) -> bool | int:
        if self.stream is not None and _is_renamed(self.baseFilename, self.stream.fileno()):
            renamed, self.stream = self.stream, None  # logging opens a new one when it writes
            renamed.close()
        return super().shouldRollover(record)

    def handleError(self, record: logging.LogRecord) -> None:
        self.lost += 1


def _is_renamed(path: str, descriptor: int) -> bool:
    """Whether there is another file at `path` now, or no file."""
    try:
        return not os.path.samestat(os.stat(path), os.fstat(descriptor))
    except FileNotFoundError:
        return True


def start_logging(
    path: str, node: str, *, level: int = logging.INFO, also_stderr: bool = False, tail: LogTail | None = None
) -> RotatingLog:
    """Send everything that is logged in this process to the file at `path`. Raises OSError when it
    cannot be opened."""
    handler = RotatingLog(
        path, maxBytes=LOG_BYTES_MAX, backupCount=LOG_FILES_KEPT, encoding="utf-8", errors="backslashreplace"
    )
    handler.setFormatter(JsonFormatter(node))
    handler.tail = tail
    handlers: list[logging.Handler] = [handler]
    if also_stderr:
        screen = logging.StreamHandler(sys.stderr)
        screen.setFormatter(ScreenFormatter())
        handlers.append(screen)
    logging.basicConfig(level=level, handlers=handlers, force=True)
    logging.captureWarnings(True)
    logging.raiseExceptions = True  # so that handleError is called, and counts
    return handler
