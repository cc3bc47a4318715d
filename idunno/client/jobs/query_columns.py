# Which columns of a query a model gets, and which are kept. A database converts them differently.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from idunno.inputs.common.column_matching import bare_name, find_column
from idunno.jobs.datasets.pieces import may_read
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import Signature, declared_columns

if TYPE_CHECKING:
    from idunno.plugins.connectors.registry import ColumnUses


def uses_for(signature: Signature | None, given: Options | None) -> ColumnUses:
    options = given or NO_OPTIONS

    def uses(names: list[str]) -> tuple[set[str], set[str]]:
        kept, hidden = ({names[find_column(names, name)] for name in some} for some in (options.keep, options.drop))
        if options.column or signature is None or not may_read(signature, kept):
            hidden |= kept
        named = set(map(bare_name, [*_names_in(signature), options.column]))
        inputs = {name for name in names if name not in hidden or bare_name(name) in named}
        return inputs, set(names) if options.keep_all else kept

    return uses


def _names_in(signature: Signature | None) -> Iterator[str]:
    """The names by which a model asks for a column."""
    if signature is not None:
        yield from (name for spec in signature.inputs for name in spec.columns or (spec.name,))
        yield from (str(column.name) for column in declared_columns(signature))
