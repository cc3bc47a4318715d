# Names and statements as SQL text.
from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from typing import Final

from idunno.plugins.connectors.interface import InvalidArgument

NAME_BYTES_MAX: Final = 63
"""The server cuts longer names."""
SYSTEM_COLUMNS: Final = frozenset(("cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"))
"""Every table has these. Detectors have outputs called xmin and xmax."""
_PART: Final = r'"(?:[^"\0]|"")+"|[^".\0]+'
_TABLE: Final = re.compile(rf"(?:({_PART})\.)?({_PART})")
_TOKEN: Final = re.compile(r"""(?s)--[^\n\r]*|[eE]'(?:\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|(\$\w*\$).*?\1|[\w$]+|/\*|;""")
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")


def quoted(*names: str) -> str:
    """An identifier, or a qualified one."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def quoted_list(names: Iterable[str]) -> str:
    return ", ".join(map(quoted, names))


def table_name(given: str) -> list[str]:
    """The parts of NAME or SCHEMA.NAME, whose case is kept. Raises InvalidArgument."""
    found = _TABLE.fullmatch(given)
    if found is None:
        raise InvalidArgument(
            f"{given!r} is no table: give NAME or SCHEMA.NAME, and a name with a dot in double quotes"
        )
    parts = [part[1:-1].replace('""', '"') if part[0] == '"' else part for part in found.groups() if part]
    if any(len(part.encode()) > NAME_BYTES_MAX for part in parts):
        raise InvalidArgument(f"the name {given!r} has more than {NAME_BYTES_MAX} bytes: choose a shorter one")
    if parts[0].startswith("pg_"):  # a table in pg_temp would vanish with the connection
        raise InvalidArgument(f"names that begin with pg_ belong to PostgreSQL: choose another than {given!r}")
    return parts


def column_name(name: str) -> str:
    """A name that a column can have. It depends on no other column, so each run gets the same."""
    if name in SYSTEM_COLUMNS:
        return f"{name}_"
    raw = name.encode()
    if 0 < len(raw) <= NAME_BYTES_MAX and "\0" not in name:
        return name
    suffix = f"_{hashlib.sha256(raw).hexdigest()[:8]}"
    return raw.replace(b"\0", b"")[: NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


def as_subquery(statement: str) -> str:
    """A statement in parentheses, without its semicolon. The server has checked that it is one."""
    at = 0
    while (token := _TOKEN.search(statement, at)) and token[0] != ";":
        at, depth = token.end(), int(token[0] == "/*")
        while depth and (mark := _COMMENT_MARK.search(statement, at)):  # comments nest
            at, depth = mark.end(), depth + (1 if mark[0] == "/*" else -1)
    return f"({statement[: token.start()] if token else statement}\n)"  # the line may end in a comment
