"""Which jobs run rows only to look at their outputs."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from idunno.ipc.control import RowCount, Run
from idunno.jobs.cost import Cost
from idunno.models import options
from idunno.worker.core.process_spec import ProcessSettings
from idunno.worker.tasks import scorers


@pytest.mark.parametrize(("ports", "has_volume", "runs"), [((), False, 1), ((443,), False, 0), ((), True, 0)])
async def test_an_app_with_effects_gets_no_rows_for_a_note(monkeypatch, ports, has_volume, runs):
    state, file, session = MagicMock(), MagicMock(), AsyncMock()
    state.lease.options = options.encode(options.Options())
    host = state.host.return_value
    host.signature.route, host.restarts.settings, host.version.is_stepwise = (
        "/predict",
        ProcessSettings(ports=ports),
        False,
    )
    host.restarts.volumes.is_needed.return_value = has_volume
    host.cost = MagicMock(estimate=Cost(), needs_probe=lambda rows: False, task_us=lambda rows: 0)
    file.request.return_value = Run("input", "csv", 0, 8, "output")
    session.count.return_value = RowCount(100, "2")
    session.time.return_value.notes = []
    monkeypatch.setattr(scorers, "open_session", lambda *_: nullcontext(session))
    await scorers.OneModel(state).plan(file, AsyncMock())
    assert session.time.await_count == runs
