# Predictions and streams through the shipped gateway. What must hold is in online.py.
from __future__ import annotations

import pytest

from tests.simulation.command import one
from tests.simulation.machine import Machine
from tests.simulation.online import online_world
from tests.support.seeds import seeds


@pytest.mark.parametrize("seed", seeds(5))
def test_responses_and_streams_are_right_under_faults(seed: int) -> None:
    done = one(f"{seed}", 4, 12.0, None, watch=False, online=True).done
    assert {"prediction", "stream", "stream left"} <= done.keys()


@pytest.mark.parametrize("seed", seeds(5))
def test_no_request_fails_while_models_are_replaced_and_unloaded(seed: int) -> None:
    done = online_world(seed, kinds=[], process_faults=[Machine.unload_models], wait_for_expiry=False).done
    assert not [what for what in done if what.startswith(("prediction:", "stream:", "stream broken:"))], done
    assert done["deploy deployed"] > 1
