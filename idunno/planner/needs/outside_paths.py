"""The absolute paths that an app writes to, which the sandbox does not allow. Nothing is run."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from idunno.planner.needs.code import Code
from idunno.planner.needs.django_settings import sqlite_files

_OPENS_STORE: Final = r"(sqlite3|aiosqlite|duckdb|lancedb)\.connect|chromadb\.PersistentClient|shelve\.open"
_FILE_URL: Final = re.compile(r"(?:sqlite|duckdb)(?:\+\w+)?:///([^?]+)")
_OUTSIDE: Final = re.compile(r"/(?!(tmp|dev|proc)/)[\w.-]+(/[\w.-]+)*/?")


def outside_paths(code: Code, environment: Mapping[str, str]) -> dict[str, str]:
    """Each path, with a module that writes there. One that may also lie in the project does not
    count. `environment`: with UNKNOWN as the value of a secret. Raises OSError."""
    written = (*_written(code), *sqlite_files(code, environment))
    return {paths[0]: file for file, paths in written if paths and all(map(_OUTSIDE.fullmatch, paths))}


def _written(code: Code) -> Iterator[tuple[str, list[str]]]:
    """For each call, its module and the paths that it may take."""
    opens = [call for call in code.calls("open") if re.search("[wax]", "".join(code.strings(call.argument(1, "mode"))))]
    for call in (*opens, *code.calls(_OPENS_STORE)):
        yield call.file, code.strings(call.argument(0, "file", "database", "path", "uri"))
    for call in code.calls(r".*\.create_(async_)?engine"):
        urls = map(_FILE_URL.match, code.strings(call.argument(0, "url")))
        yield call.file, [url[1] if url else "" for url in urls]
