"""Finds out whether a run's commit to a Delta table can overwrite that of another writer."""

from __future__ import annotations

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.jobs.store import lacks_conditions
from idunno.worker.datasets.run import Run


async def overwrite_warning(run: Run) -> str:
    """One sentence, or "" if the output has conditional writes. Each run asks again: the server may
    have changed since its location was added, and earlier releases did not ask. Raises what another
    attempt may get past."""
    folder = run.spec.output
    try:
        return "" if await run.store.probe_conditions(folder) else lacks_conditions(folder)
    except (PermissionDenied, InvalidArgument) as error:
        # A run with nothing to write must not fail for this, and any other meets the error itself.
        reason = str(error).replace(";", ",")
        return f"conditional writes could not be checked, so a commit may overwrite another writer's ({reason})"
