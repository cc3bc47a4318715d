"""The index that pandas stores in Parquet or Arrow. It is a column only if the model names it."""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from typing import Any, Final

from idunno.inputs.common.column_matching import ColumnSpec, fold_name, possible_columns
from idunno.models.signature import Signature, declared_columns, takes_frame

INDEX: Final = "__index_level_"
"""The prefix of the column of an index without a name."""


def index_columns(schema: Any) -> list[str]:
    levels = (schema.pandas_metadata or {}).get("index_columns", [])
    return [name for name in levels if isinstance(name, str) and name in schema.names]


class StoredIndex:
    def __init__(self, schema: Any, want: ColumnSpec, signature: Signature) -> None:
        self._pandas = schema.pandas_metadata or {}
        stored = index_columns(schema)
        names = [*(want.names or want.inputs), *(str(column.name) for column in declared_columns(signature))]
        named = {at for some in possible_columns(stored, names).values() for at in some} if stored else ()
        self.hidden = [name for at, name in enumerate(stored) if at not in named]
        """Its columns that the model does not get."""
        hidden = {fold_name(name): name for name in self.hidden}
        keep, drop = (tuple(one for one in some if fold_name(one) not in hidden) for some in (want.keep, want.drop))
        self.rest = replace(want, keep=keep, drop=drop)
        """What is wanted of the other columns."""
        self.kept = [(at, hidden[fold_name(name)]) for at, name in enumerate(want.keep) if fold_name(name) in hidden]
        """Those of `hidden` that are kept, each with its position among the kept columns."""
        if want.keep_all:
            self.kept = [(sys.maxsize, one) for one in self.hidden if want.keeps_index or not one.startswith(INDEX)]
        # Integers without a name are only what filtering or joining has left of the row numbers.
        unnamed = [one.get("field_name") for one in self._pandas.get("columns", ()) if one.get("name") is None]
        is_leftover = len(stored) == 1 and stored[0] in unnamed and "int" in str(schema.field(stored[0]).type)
        self._is_restored = takes_frame(signature) and want.is_literal and not named and not is_leftover
        self.restored = stored if self._is_restored else []
        """The columns that `of` needs."""

    @property
    def column_metadata(self) -> dict[str, str] | None:
        """With it, pandas restores the types of the columns, and makes none of them an index."""
        return self._metadata(index_columns=[]) if self._pandas else None

    def _metadata(self, **changes: object) -> dict[str, str]:
        return {"pandas": json.dumps(self._pandas | {"column_indexes": []} | changes)}

    def of(self, table: Any, first: int, count: int) -> Any:
        """The index of these rows, of `count` in the file. None: their positions serve as one."""
        if self.restored:
            return table.select(self.restored).replace_schema_metadata(self._metadata()).to_pandas().index
        match self._pandas.get("index_columns") if self._is_restored else None:
            case [{"name": str(name), "start": int(start), "stop": int(stop), "step": int(step)}]:
                import pandas

                whole = pandas.RangeIndex(start, stop, step, name=name)
                return whole[first : first + len(table)] if len(whole) == count else None
        return None
