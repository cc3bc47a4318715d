"""The comparison of answers, and the worker's wait for it."""

from __future__ import annotations

import math

import pytest

from idunno.features.notebook.client.check import difference
from idunno.scheduler.api.example_check import ExampleStep
from idunno.worker.hosting.example_check import ExampleCheck
from idunno.worker.hosting.replays import VersionRefused


def test_numbers_have_a_tolerance_and_labels_have_none():
    assert not difference([1.0, 0.0, math.nan], [1.00009, 1e-7, None], 1e-6)
    assert "1.0002 as value 1" in difference([1.0, 1.0], [1.0, 1.0002], 1e-6)
    assert difference([100000.0], [100001.0], None)
    assert difference([1], ["1"], None)
    assert difference([1.0], [None], 1e-6)
    assert difference([1.0], [1.0, 1.0], 1e-6)


@pytest.mark.virtual_time
async def test_a_silent_client_fails_the_version_and_a_late_verdict_is_ignored():
    check = ExampleCheck()
    with pytest.raises(VersionRefused, match="client left"):
        await check.run(None, None)
    assert await check.take(ExampleStep("churn", 1, passed=True)) is None
