# Writes a task's output in the model process.
#
# Rule 1: a small output is sent inline in the response to the agent. Creating a file would take as
#         long as a short task.
from __future__ import annotations

from types import TracebackType
from typing import BinaryIO, Final

from idunno.base.errors import ModelFailed

OUTPUT_BYTES_MAX: Final = 1024**3
"""The limit of one task's output. More than a gigabyte for each batch would fill disks."""


class TaskOutput:
    """Up to `inline` bytes stay in memory, as `content`. A larger output is written to `path`."""

    def __init__(self, path: str, inline: int) -> None:
        self.size = 0
        self.content = b""
        self._path, self._inline = path, inline
        self._file: BinaryIO | None = None

    def __enter__(self) -> TaskOutput:
        if not self._inline:
            self._file = open(self._path, "wb")
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if self._file is not None:
            self._file.close()

    def write(self, block: bytes) -> None:
        """Raises ModelFailed for too much output, OSError."""
        self.size += len(block)
        if self.size > OUTPUT_BYTES_MAX:
            raise ModelFailed(f"the output of one task exceeds {OUTPUT_BYTES_MAX} bytes: use a smaller batch")
        if self._file is None:
            self.content += block
            if self.size <= self._inline:
                return
            self._file = open(self._path, "wb")  # noqa: SIM115 - closed by __exit__
            block, self.content = self.content, b""
        self._file.write(block)
