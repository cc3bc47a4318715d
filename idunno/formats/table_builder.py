"""Builds the result tables of requests, jobs, datasets and predictors."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np
import pyarrow as pa

from idunno.formats import arrow_arrays, forms, outputs
from idunno.formats.outputs import Form
from idunno.formats.values import Values, count_of
from idunno.models.columns import listed

QUERY: Final = "query"
PREFIX: Final = "prediction_"
"""Goes before a name that another column has."""


class OutputMisfit(ValueError):
    """An output that does not fit the settled columns. The caller knows how to change those."""


@dataclass(frozen=True)
class TableBuilder:
    """The columns of a result table, in the order of these options. Equal builders make equal
    tables."""

    kept: Sequence[pa.Field] = ()
    """The user's columns, which are never renamed."""
    ids: Sequence[pa.Field] = ()
    """The columns that identify a row if none is kept."""
    form: Form | None = None
    """The form of the outputs. None: no row has any."""
    labels: Sequence[str] = ()
    is_settled: bool = False
    """Whether the form was fixed and widened beforehand (forms.py), so that outputs may not fit."""
    trailing: Sequence[pa.Field] = ()
    has_error_column: bool = True
    late: Sequence[pa.Field] = ()
    """Kept columns that older tables lack. They are renamed if their names are taken."""
    reserved: Sequence[str] = ()
    """The names of columns that are added later, such as the keys of a partition's folder."""
    ignores_case: bool = True
    """Whether `Label` and `label` are one name, as they are to Spark and DuckDB."""

    @cached_property
    def schema(self) -> pa.Schema:
        """The table's schema. Where names clash, the outputs give way to all other columns."""
        fold = str.casefold if self.ignores_case else str
        taken = {fold(name) for name in (*self.reserved, *(field.name for field in self.kept))}

        def unique(name: str, kind: pa.DataType, prefix: str = PREFIX) -> pa.Field:
            while fold(name) in taken:
                name = prefix + name
            taken.add(fold(name))
            return pa.field(name, kind)

        fields = list(self.kept) or [unique(field.name, field.type) for field in self.ids]
        trailing = [unique(field.name, field.type) for field in self.trailing]
        error = unique("error", pa.string())  # in any case, so that no name depends on whether a row failed
        if self.form is not None:
            fields += map(unique, outputs.names(self.form, self.labels), outputs.types(self.form))
        fields += [*trailing, error] if self.has_error_column else trailing
        return pa.schema([*fields, *(unique(field.name, field.type, "input_") for field in self.late)])

    def build(
        self,
        values: Values,
        errors: Mapping[int, str],
        leading: Sequence[pa.Array | pa.ChunkedArray] = (),
        trailing: Sequence[pa.Array] = (),
        late: Sequence[pa.Array | pa.ChunkedArray] = (),
    ) -> pa.Table:
        """The table of consecutive rows. `values` are the outputs of those without an error,
        `errors` is by position, and `leading` has the kept columns or ids. Raises OutputMisfit."""
        count = count_of(values) + len(errors)
        columns, reasons = self._output_columns(values), pa.nulls(count, pa.string())
        if errors:
            failed = np.zeros(count, bool)
            failed[list(errors)] = True
            positions = np.where(failed, np.nan, np.cumsum(~failed) - 1)  # NaN becomes a missing value
            places = arrow_arrays.of_numbers(positions).cast(pa.int64())
            columns = [column.take(places) for column in columns]
            reasons = arrow_arrays.of_values(list(map(errors.get, range(count))), pa.string())
        columns = [*leading, *columns, *trailing, *([reasons] if self.has_error_column else [])]
        return pa.Table.from_arrays([*columns, *late], schema=self.schema)

    def _output_columns(self, values: Values) -> list[pa.Array]:
        """The flat columns of the outputs. Raises OutputMisfit."""
        if self.form is None:
            return []
        if self.is_settled:
            found, values = forms.by_key(values)
            if why := forms.misfit(self.form, found, "its output"):
                raise OutputMisfit(why)
        try:
            return list(outputs.arrays(self.form, values))
        except (OverflowError, pa.ArrowInvalid) as error:
            raise OutputMisfit(f"an integer of the outputs does not fit its column ({error})") from None


def case_notes(kept: Sequence[str], keys: Sequence[str] = ()) -> list[str]:
    """The warnings about the user's own names, of kept columns and of the `keys` of a dataset's
    folders, that differ only by case."""
    names = dict.fromkeys([*kept, *keys])
    counts = Counter(map(str.casefold, names))
    clashing = [name for name in names if counts[name.casefold()] > 1]
    if not clashing:
        return []
    effect = (
        "a folder's key replaces such a column if it is equal"
        if set(clashing) & set(keys)
        else "Spark and DuckDB confuse them"
    )
    return [f"the names {listed(clashing)} differ only by case, and {effect}: rename them in the input"]
