"""A folder's .idunnoignore, which has the syntax of .gitignore."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text, one_line

IGNORE: Final = ".idunnoignore"
BYTES_MAX: Final = 64 * 1024
WILDCARDS_MAX: Final = 4
"""In one pattern. Each multiplies the time that a match may take."""


class IgnoreFile:
    """What the owner of a folder says about its files. Raises InvalidArgument, OSError."""

    def __init__(self, folder: Path) -> None:
        path, self._spec = folder / IGNORE, None
        if not path.is_file():
            return
        from pathspec import GitIgnoreSpec

        try:
            if path.stat().st_size > BYTES_MAX:
                raise ValueError(f"it has more than {BYTES_MAX:,} bytes")
            self._lines = [line for line in document_text(path.read_bytes()).splitlines() if not line.startswith("#")]
            if any(len(re.findall(r"\*+", line)) > WILDCARDS_MAX for line in self._lines):
                raise ValueError(f"a pattern has more than {WILDCARDS_MAX} wildcards")
            self._spec = GitIgnoreSpec.from_lines(self._lines)
        except (ValueError, re.error) as error:
            raise InvalidArgument(f"{path} cannot be read ({one_line(str(error))}): correct it") from None

    def names(self, name: str) -> bool:
        """Whether a line asks to send this file by its whole name, and not by a pattern."""
        return self._spec is not None and any(line.strip() in (f"!{name}", f"!/{name}") for line in self._lines)

    def ignores(self, name: str) -> bool:
        """Whether a line leaves out this file or folder."""
        return self._spec is not None and self._spec.match_file(name)

    def sends(self, name: str) -> bool | None:
        """Whether to send a file, or to enter a folder, whose name ends with "/". None: the default
        applies. So that `!data/` publishes no data/.env, a hidden name must be written out."""
        if self._spec is None:
            return None
        wanted = [line[1:].strip().lstrip("/") for line in self._lines if line.startswith("!")]
        if name.endswith("/") and any(line.startswith(name) for line in wanted):
            return True
        if (is_ignored := self._spec.check_file(name).include) is not False:
            # A hidden folder may have been entered for one of its files.
            return False if is_ignored or "/." in f"/{name.rstrip('/').rpartition('/')[0]}" else None
        hidden = {part for part in name.split("/") if part.startswith(".") or part == "__pycache__"}
        return hidden <= {part for line in wanted for part in line.split("/")} or None
