# Which columns of a query a model gets, and which are kept. A database converts them differently.
from __future__ import annotations

from idunno.inputs.common.column_matching import bare_name, find_column
from idunno.jobs.datasets.pieces import may_read
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import Signature, declared_columns


def column_uses(signature: Signature | None, given: Options | None, names: list[str]) -> tuple[set[str], set[str]]:
    """Those of `names` that the model gets, and those that are kept. Raises InvalidArgument."""
    options = given or NO_OPTIONS
    kept, hidden = ({names[find_column(names, name)] for name in some} for some in (options.keep, options.drop))
    if options.column or signature is None or not may_read(signature, kept):
        hidden |= kept
    asked = [options.column]  # the names by which the model asks for a column
    if signature is not None:
        asked += [name for spec in signature.inputs for name in spec.columns or (spec.name,)]
        asked += [str(column.name) for column in declared_columns(signature)]
    named = set(map(bare_name, asked))
    inputs = {name for name in names if name not in hidden or bare_name(name) in named}
    return inputs, set(names) if options.keep_all else kept
