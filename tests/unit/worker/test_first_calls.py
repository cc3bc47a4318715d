"""A node that has started calls a version without rows of its own with those of other nodes."""

from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import ModelFailed
from idunno.coordinator.state_machine.schema.records import Configured
from idunno.ipc.control import Replayed
from idunno.ipc.replay_page import Record
from idunno.models.signature import Signature
from idunno.worker.health import first_calls


@pytest.mark.parametrize(
    ("outcome", "ports", "failures", "uncalled"),
    [
        (Replayed({}), (), 0, 0),
        (Replayed({"ValueError": 1}), (), 1, 0),
        (ModelFailed("Ann"), (), 1, 0),
        (Replayed({}), (443,), 0, 1),
    ],
)
async def test_rows_without_effects_are_replayed_and_never_quoted(outcome, ports, failures, uncalled, monkeypatch):
    monkeypatch.setattr(first_calls, "ports_of", lambda record: ports)
    calls = first_calls.FirstCalls(AsyncMock(return_value=[Record(1, 1, b"Ann")]))
    runner = Mock(self_test=AsyncMock(return_value=False), replay=AsyncMock(side_effect=[outcome]))
    await calls.call(Mock(model="m", version=1, configured=Configured()), runner, Signature("python", (), ()))
    assert (len(calls.failures), len(calls.uncalled())) == (failures, uncalled)
    assert "Ann" not in str(calls.failures)


@pytest.mark.parametrize("has_answered", [True, False])
async def test_a_crash_counts_only_on_a_row_that_the_version_has_answered(has_answered):
    calls = first_calls.FirstCalls(AsyncMock())
    runner = Mock(alive=False, self_test=AsyncMock(side_effect=ModelFailed("it died")))
    await calls.call(
        Mock(model="m", version=1, configured=Configured()),
        runner,
        Signature("python", (), (), answers_synthetic=has_answered),
    )
    assert (bool(calls.failures), bool(calls.uncalled())) == (has_answered, not has_answered)


async def test_a_version_with_a_volume_is_not_called():
    calls, runner = first_calls.FirstCalls(AsyncMock()), AsyncMock()
    await calls.call(Mock(model="m", version=1, configured=Configured(has_volume=True)), runner, None)
    assert (runner.mock_calls, calls.uncalled()) == ([], [("m", 1)])
