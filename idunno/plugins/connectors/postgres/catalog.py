# What the database says about the table that gets the results.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from idunno.plugins.connectors.interface import InvalidArgument, PermissionDenied
from idunno.plugins.connectors.postgres.core.sql import quoted, quoted_list
from idunno.plugins.connectors.postgres.session import Session

COLUMNS: Final = """
    SELECT attname, format_type(atttypid, -1), typcategory::text, attidentity = 'a', attgenerated <> ''
    FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type ON pg_type.oid = atttypid
    WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
UNIQUE_KEYS: Final = """
    SELECT ARRAY(
        SELECT attname::text FROM pg_catalog.pg_attribute
        WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) ORDER BY attnum
    )
    FROM pg_catalog.pg_index
    WHERE indrelid = to_regclass($1) AND indisunique AND indisvalid AND indimmediate
        AND indpred IS NULL AND indexprs IS NULL
    ORDER BY NOT indisprimary, indnkeyatts, indexrelid
"""
MAY_WRITE: Final = """
    SELECT bool_and(has_any_column_privilege(to_regclass($1), privilege))
    FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE']) AS privilege
"""
MAY_CREATE: Final = "SELECT has_schema_privilege(coalesce(nullif($1, ''), current_schema()), 'CREATE')"
TYPE_BY_NAME: Final = """
    SELECT format_type(oid, -1) FROM pg_catalog.pg_type
    WHERE typname = $1 AND typtype <> 'p' AND pg_type_is_visible(oid)
"""


class ColumnType(NamedTuple):
    name: str
    """Without a length, since a cast to varchar(5) would cut a value where an INSERT refuses it."""
    category: str
    """A: an array. S: a string. U: jsonb, the types of extensions, and a few others."""
    is_identity: bool
    """GENERATED ALWAYS AS IDENTITY: an INSERT can override it, and an UPDATE cannot."""
    is_computed: bool
    """GENERATED ALWAYS AS (...): nothing can write it."""


class Table(NamedTuple):
    name: str
    """Quoted."""
    columns: dict[str, ColumnType]
    unique_keys: list[list[str]]
    """The primary key comes first."""

    def key_among(self, kept: Sequence[str], spelling: Callable[[str], str] = str) -> list[str]:
        """The columns that identify a row. Raises InvalidArgument."""
        for key in self.unique_keys:
            if set(map(spelling, key)) <= set(map(spelling, kept)):
                return key
        other = f"keep {quoted_list(self.unique_keys[0])}, or " if self.unique_keys else ""
        raise InvalidArgument(
            f"table {self.name} has no primary key or unique constraint among the kept columns, so its rows cannot be "
            f"updated: {other}run ALTER TABLE {self.name} ADD UNIQUE ({quoted_list(kept)})"
        )


def find_table(session: Session, parts: Sequence[str]) -> Table | None:
    """None: it does not exist, and may be created. Raises PermissionDenied."""
    name = quoted(*parts)
    [(may_write,)] = session.rows(MAY_WRITE, name)
    if may_write is None:
        [(may_create,)] = session.rows(MAY_CREATE, parts[0] if len(parts) > 1 else "")
        if not may_create:
            raise PermissionDenied(
                f"{session.name} has no table {name}, and this user may not create it there: name another schema, or "
                "have it created"
            )
        return None
    if not may_write:
        raise PermissionDenied(
            f"this user may not write to {name} in {session.name}: it needs SELECT, INSERT and UPDATE"
        )
    columns = {column: ColumnType(*facts) for column, *facts in session.rows(COLUMNS, name)}
    return Table(name, columns, [key for (key,) in session.rows(UNIQUE_KEYS, name)])


def find_type(session: Session, name: str) -> str | None:
    """The type as SQL; None if this database has none of that name."""
    return next((found for (found,) in session.rows(TYPE_BY_NAME, name)), None)
