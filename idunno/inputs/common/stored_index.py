"""The index that pandas stores in Parquet or Arrow. It is a column only if the model names it."""

from __future__ import annotations

import json
import sys
from typing import Any, Final

from idunno.inputs.common.column_matching import ColumnSpec, fold_name, is_text_name, possible_columns
from idunno.models.signature import Signature, declared_columns, takes_frame

INDEX: Final = "__index_level_"
"""The prefix of the column of an index without a name."""


def index_columns(schema: Any) -> list[str]:
    levels = (schema.pandas_metadata or {}).get("index_columns", [])
    return [name for name in levels if isinstance(name, str) and name in schema.names]


def _named_range(pandas: dict[str, Any], columns: list[str], count: int) -> dict[str, range]:
    match pandas.get("index_columns"):
        case [{"name": str(name), "start": int(start), "stop": int(stop), "step": int(step)}] if step:
            if name not in columns and range(start, stop, step) == range(start, start + count * step, step):
                return {name: range(start, stop, step)}
    return {}


class StoredIndex:
    def __init__(self, schema: Any, count: int, want: ColumnSpec, signature: Signature) -> None:
        self._pandas = schema.pandas_metadata or {}
        self.range = _named_range(self._pandas, schema.names, count)
        """pandas stores consecutive integers without a column. It has at most one item."""
        stored = [*index_columns(schema), *self.range]
        names = [*(want.names or want.inputs), *(str(column.name) for column in declared_columns(signature))]
        names += filter(is_text_name, stored if want.is_one_text else ())
        named = {at for some in possible_columns(stored, names).values() for at in some} if stored else ()
        self.hidden = [name for at, name in enumerate(stored) if at not in named]
        """Its columns that the model does not get."""
        hidden = {fold_name(name): name for name in self.hidden}
        self.rest = want.without(hidden)
        """What is wanted of the other columns."""
        self.kept = [(at, hidden[fold_name(name)]) for at, name in enumerate(want.keep) if fold_name(name) in hidden]
        """Those of `hidden` that are kept, each with its position among the kept columns."""
        if want.keep_all:
            self.kept = [(sys.maxsize, one) for one in self.hidden if want.keeps_index or not one.startswith(INDEX)]
        # Integers without a name are only what filtering or joining has left of the row numbers.
        unnamed = [one.get("field_name") for one in self._pandas.get("columns", ()) if one.get("name") is None]
        is_leftover = len(stored) == 1 and stored[0] in unnamed and "int" in str(schema.field(stored[0]).type)
        self.restored = stored if takes_frame(signature) and not named and not is_leftover else []
        """The columns that `of` needs."""

    @property
    def column_metadata(self) -> dict[str, str] | None:
        """With it, pandas restores the types of the columns, and makes none of them an index."""
        return self._metadata(index_columns=[]) if self._pandas else None

    def _metadata(self, **changes: object) -> dict[str, str]:
        return {"pandas": json.dumps(self._pandas | {"column_indexes": []} | changes)}

    def of(self, table: Any) -> Any:
        """The index of these rows. None: their positions serve as one."""
        if self.range and self.restored:
            return table.select(self.restored).to_pandas(ignore_metadata=True).set_index(self.restored).index
        return (
            table.select(self.restored).replace_schema_metadata(self._metadata()).to_pandas().index
            if self.restored
            else None
        )
