"""The entries for certificates, drift and missing workers, and how reports are merged."""

import asyncio

import pytest
from msgspec.structs import replace

from idunno.features.drift.api import ColumnDifference, Drift, DriftDay
from idunno.features.health import core
from idunno.features.health.service.drift import AGAIN_S, UNUSED_AGAIN_S, DriftTracker
from idunno.node.services.attention import lacking_workers, shortened
from tests.support.state_machine import World


def deployed():
    world = World.newest()
    world.planned(8, 4)
    return world.machine, next(iter(world.machine.registry.models()))


@pytest.mark.parametrize(
    ("days", "error", "levels"), [(15, "", []), (13, "", ["soon"]), (-1, "", ["now"]), (None, "damaged", ["soon"])]
)
def test_a_certificate_is_listed_before_it_expires(days, error, levels):
    assert [entry.level for entry in core.certificate_problems("n1", days, error)] == levels


def test_a_flood_of_one_kind_hides_no_other():
    setups = [core.failed_setup(f"m{at}", 1, "x" * 10_000, "n1") for at in range(1_000)]
    found = core.merged([*setups, *(core.failing_model("m", 1, "it hangs", node) for node in ("n1", "n2"))])
    assert len(found) == core.PER_KIND_MAX + 1
    assert max(len(entry.why) for entry in found) < 600
    assert [entry.kind for entry in shortened(found)] == ["model-failing", "model-setup"]


def test_an_unmet_minimum_of_workers_is_listed_unless_its_cause_is():
    _, record = deployed()
    wanting = replace(record, workers_min=len(record.workers) + 1)
    assert [entry.model for entry in lacking_workers([record, wanting], [])] == [record.model]
    assert not list(lacking_workers([wanting], [core.failed_setup(record.model, 1, "no memory", "n1")]))


@pytest.mark.virtual_time
async def test_drift_stays_listed_until_it_is_measured_again():
    (machine, record), differences = deployed(), [ColumnDifference("salary", "input", "it has doubled")]

    async def measure(model):
        tracker.record(Drift(model, [DriftDay("2026-01-01", record.version, 500, True, differences)], [], []))

    tracker, listed = DriftTracker(machine, measure), [record.model]
    assert (tracker.drifted([]), tracker.drifted([*listed, "undeployed"])) == ([], listed)
    await tracker.poll()
    differences.clear()
    for pause_s, expected in ((2 * AGAIN_S, listed), (UNUSED_AGAIN_S, [])):
        await asyncio.sleep(pause_s)
        await tracker.poll()
        assert tracker.drifted(listed) == expected
