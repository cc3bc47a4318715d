# Whether a version can do without a file that private_files.py keeps back.
#
# Rule 1: if the need is plain, only the owner can decide, so the deploy is refused.
# Rule 2: it is plain if the code names the file, and the serving version has it or the code has no
#         way around it.
# Rule 3: a file that the app creates, or that a volume has, is not needed.
from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from idunno.models.findings import Finding, Kind
from idunno.models.hosted.volumes import is_within
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.planner.projects.private_files import CREDENTIALS, IGNORED_DATA, PAGES
from idunno.planner.projects.variables import supplied_names
from idunno.planner.runs.options import ProjectOptions

_DATABASE: Final = re.compile(r"(?i)(^|/)[^./]+$|\.(sqlite3?|db|duckdb)$")
_CREATES_TABLES: Final = re.compile(
    r"""(?i)create_all|create (or replace )?table|create_tables?\(|generate_schemas|\.to_sql\(|\b(shelve|dbm)\.open"""
    r"""|(\.py|django-admin|django|prisma) migrate|\(["']migrate|(alembic|db|command)[ .]upgrade"""
)
_WRITES: Final = re.compile(r"""\.to_(csv|parquet|excel|feather)\(|open\(.*["'][awx][bt+]*["']|urlretrieve\(""")
_CHECKS: Final = re.compile(r"\b(exists|is_?file)\b|except\b.*\b(FileNotFound|OS|IO|Operational|sqlite3\.)Error")
_OTHER_DATABASE: Final = re.compile(r"(?i).*(database|postgres|sql).*|(.*_)?db(_.*)?")


@dataclass(frozen=True, slots=True)
class RunningCode:
    """What a version runs."""

    root: Path
    texts: Collection[str]  # of its modules, its variables and the commands that run before its server
    sent: Collection[str]
    options: ProjectOptions
    directory: str = ""  # where it runs

    def refusals(self, left_out: Mapping[str, str]) -> Iterator[Finding]:
        """Raises InvalidArgument, OSError."""
        private = {name: why for name, why in left_out.items() if why in (CREDENTIALS, IGNORED_DATA)}
        texts = [re.sub(r"(?m)^\s*#.*", "", text) for text in self.texts] if private else []
        ignore = IgnoreFile(self.root)
        for name, why in private.items():
            if ".env" not in name and not ignore.ignores(name) and self._is_needed(name, why, texts):
                text = (
                    f"the code needs {name}, which is left out ({why}). Add a line to {self.root / IGNORE}: "
                    f"`!{name}` to send it, or `{name}` to run without it"
                )
                yield Finding(Kind.UNSETTLED, "", text, subject=name)

    def _is_needed(self, name: str, why: str, texts: list[str]) -> bool:
        base, options = posixpath.basename(name), self.options
        was_sent = name in options.previous.files
        is_in_volume = is_within(posixpath.relpath(name, self.directory or "."), options.config.volumes)
        if is_in_volume or not (was_sent or why == IGNORED_DATA):
            return False
        word = name if any(posixpath.basename(one) == base for one in self.sent) else base
        naming = "\n".join(one for one in texts if word in one and re.search(rf"""["'/]{re.escape(word)}["'?]""", one))
        is_database = why == IGNORED_DATA and bool(_DATABASE.search(name))
        creates_it = not was_sent and any(map(_CREATES_TABLES.search, texts))  # new tables would lack the served rows
        if is_database and (creates_it or not (self.root / name).stat().st_size):
            return False
        if was_sent:  # a pattern or a page may name it too
            suffix = re.compile(rf"""[*}}"']{re.escape(Path(name).suffix or "/" + base)}["']""")
            return bool(naming or PAGES.search(name) or (why == IGNORED_DATA and any(map(suffix.search, texts))))
        supplied = supplied_names(options)
        lines = " ".join(line for line in naming.splitlines() if word in line)
        if not naming or supplied.intersection(re.findall(r"\w+", lines)):  # the file is only a fallback
            return False
        if is_database and any(map(_OTHER_DATABASE.fullmatch, supplied)):
            return False
        if is_database and "DATABASES" in naming:  # the load migrates Django's
            return False
        return not (_CHECKS.search(naming) or (not is_database and _WRITES.search(naming)))
