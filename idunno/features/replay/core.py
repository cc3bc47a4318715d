# What a replay may reveal, and its result in words.
#
# Rule 1: the rows belong to other users. So a result has only counts, names from the two
#         signatures, and error types from ERRORS.
from __future__ import annotations

import builtins
from typing import Final

from idunno.models import vectors
from idunno.models.columns import listed
from idunno.models.signature import Signature
from idunno.scheduler.api.replay import Replay

UNREADABLE: Final = "input not accepted"
PARAMETER: Final = "parameter not accepted"
SANDBOX: Final = "stopped by the sandbox"
CRASH: Final = "crash"
OTHER: Final = "other error"
EXCEPTIONS: Final = frozenset(
    name for name, value in vars(builtins).items() if isinstance(value, type) and issubclass(value, BaseException)
)
ERRORS: Final = EXCEPTIONS | {UNREADABLE, PARAMETER, SANDBOX, CRASH, OTHER}
"""Not the names of a model's own exceptions: it could make them from a row."""


def fails_all(replay: Replay) -> bool:
    return 0 < replay.rows == replay.failed


def breaks_callers(replay: Replay) -> bool:
    """Whether the version takes over only with consent. Every replayed row had been answered. A
    record names its columns, so it hides what a new order does to values without names."""
    return bool(replay.failed or replay.vectors or replay.fails_home_page or (replay.rows and replay.is_reordered))


def is_reordered(old: Signature, new: Signature) -> bool:
    before, after = _names(old), _names(new)
    return before != after and sorted(before) == sorted(after)


def vector_changes(old: Signature, new: Signature) -> str:
    """Why an index of the old vectors is of no use with the new ones; "" if it is."""
    fits, how = vectors.comparison(old.probes, new.probes) if old.probes else (True, "")
    return "" if fits else how


def input_changes(old: Signature, new: Signature) -> str:
    """How the inputs differ for a client; "" if they do not."""
    before, after = _names(old), _names(new)
    if before and after and before != after:
        added, gone = [name for name in after if name not in before], [name for name in before if name not in after]
        moved = [(one, other) for one, other in zip(before, after, strict=False) if one != other]
        if not added and not gone and moved:
            was, now = zip(*moved, strict=True)
            return (
                f"the columns {listed(was)} now come in the order {listed(now)}, which changes the outputs "
                "for clients that send values without names"
            )
        parts = [f"it needs {listed(added)}"] * bool(added) + [f"it no longer takes {listed(gone)}"] * bool(gone)
        return ", and ".join(parts) or "it repeats a column"
    if _described(old) != _described(new):
        return f"it takes {_described(new)} instead of {_described(old)}"
    return "it preprocesses images differently" if old.image != new.image else ""


def _names(signature: Signature) -> list[str]:
    """In the order in which values without names are taken. A sole input has none."""
    specs = signature.inputs
    return [name for spec in specs for name in spec.columns or [spec.name] * (len(specs) > 1)]


def _described(signature: Signature) -> str:
    return ", ".join(f"{spec}{f' ({listed(spec.columns)})' if spec.columns else ''}" for spec in signature.inputs)


def needs_warning(replay: Replay) -> bool:
    """An app with nothing to call needs none, although a strict deploy refuses it."""
    return bool(breaks_callers(replay) or replay.inputs or replay.incomplete)


def in_words(replay: Replay) -> str:
    """The result, to follow "version 2"."""
    rows = f"{replay.rows} recent row{'s' * (replay.rows != 1)}"
    if replay.failed:
        parts = [f"fails {replay.failed} of {rows} that version {replay.against} answered ({', '.join(replay.errors)})"]
    elif replay.fails_home_page:
        parts = [f"fails `GET /` with a server error, which version {replay.against} has answered"]
    elif replay.rows:
        parts = [f"answers {replay.rows} of {rows}"]
    elif replay.called:
        parts = [f"passes {replay.called}, but was not tried on real rows"]
    else:
        why = replay.incomplete or replay.uncalled or f"version {replay.against} has no recent ones"
        parts = [f"was not tried on real rows: {why}"]
    for count, what in ((replay.labels_differ, "label"), (replay.outputs_differ, "output")):
        if count:
            parts.append(f"1 {what} differs" if count == 1 else f"{count} {what}s differ")
    if replay.rows and replay.incomplete:
        parts.append(f"the other rows were not tried: {replay.incomplete}")
    if replay.inputs:
        parts.append(f"its inputs differ: {replay.inputs}")
    if replay.vectors:
        parts.append(f"its vectors do not match those of version {replay.against}: {replay.vectors}")
    return "; ".join(parts)
