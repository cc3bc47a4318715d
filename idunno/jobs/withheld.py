"""The note on kept columns that a model does not get, although it may read them.

A model gets a kept column only if it declares it, so that an id never becomes a feature. One that
declares none may answer differently without the column, and no error shows that.
"""

from __future__ import annotations

from idunno.models.columns import listed
from idunno.models.openai import GENERATING
from idunno.models.options import Options
from idunno.models.signature import TEXT, Signature, declared_columns, row_size, takes_frame, takes_media, takes_raw


def withheld_note(signature: Signature, chosen: Options, *, keep_all: str = "--keep-all") -> str:
    """One sentence, or "". `keep_all`: that option, as the caller would write it."""
    if not (names := _withheld(signature, chosen)):
        return ""
    if _is_chat(signature):
        return f"the kept {listed(names)} sets no parameter of its row: {keep_all} keeps and passes it"
    if signature.route:
        return f"the app declares no fields, so it does not get the kept {listed(names)}: {keep_all} sends all"
    # An array has no room for all columns, and a model of dicts cannot have `columns`.
    ways = [f"use {keep_all}"] if takes_raw(signature) else []
    if takes_frame(signature) or not takes_raw(signature):
        ways.append("list its columns in its .toml")
    return f"the model does not get the kept {listed(names)}: to keep and pass a column, {', or '.join(ways)}"


def _withheld(signature: Signature, chosen: Options) -> list[str]:
    if not chosen.keep or chosen.keep_all or chosen.column:
        return []
    if _is_chat(signature):
        return [name for name in chosen.keep if name in {one.name for one in signature.parameters}]
    if not _takes_any_columns(signature):
        return []
    declared = {column.name for column in declared_columns(signature)}
    return [name for name in chosen.keep if name not in declared]


def _is_chat(signature: Signature) -> bool:
    return not set(GENERATING).isdisjoint(signature.endpoints)


def _takes_any_columns(signature: Signature) -> bool:
    """A DataFrame's schema does not count, since it may have only the dates."""
    spec, *others = signature.inputs
    has_fields = spec.meaning == "values" and declared_columns(signature)
    if others or spec.columns or has_fields or takes_media(signature):
        return False
    is_one_text = spec.type == TEXT and row_size(spec) in (1, None)
    is_sequence = None in spec.row_shape and len(spec.row_shape) > 1
    return not (is_one_text or is_sequence)
