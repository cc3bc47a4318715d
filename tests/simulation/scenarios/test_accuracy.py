# Labels count once, while nodes die and predictions expire.
from __future__ import annotations

import asyncio

import pytest

from idunno.client.api import Cluster
from idunno.coordinator.clock import HOLD_MS
from idunno.coordinator.state_machine.schema.names import ACCURACY
from idunno.features.accuracy.core.sheets import DAY_MS
from idunno.features.accuracy.service import segments
from idunno.features.accuracy.service.service import EXPIRE_PAUSE_S
from idunno.scheduler.api.calls import DEPLOY, DeployModel, FileVersion
from tests.simulation.fakes.requests import SimChannel
from tests.simulation.fakes.streams import SimProcesses
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.simulation.world import World


def test_labels_count_once_and_outlive_nodes_and_predictions(monkeypatch: pytest.MonkeyPatch) -> None:
    output = b'{"mean": 1.0, "padding": "%b"}' % (b"x" * 40_000)
    monkeypatch.setattr(SimChannel, "_output", lambda self, content: output)
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 200_000)
    cluster = make("accuracy", 3, clients=1, gateways=True)
    (client,) = cluster.clients
    for machine in cluster.world.machines:  # an undeploy asks which streams use the model
        machine.stream_processes = SimProcesses()

    async def story(world: World) -> None:
        def call(name, *args, **more):
            return client.inside(lambda: getattr(Cluster(client.session, client.files, 30.0), name)("m", *args, **more))

        async def predict(count: int) -> list[str]:
            return [(await call("predict", [number])).request for number in range(count)]

        async def label(ids: list[str], value: float) -> int:
            return (await call("feedback", {"request": ids, "label": [value] * len(ids)})).matched

        async def sums() -> list[tuple[int, float, float]]:
            return [(day.rows, day.absolute_error, day.squared_error) for day in (await call("accuracy")).days]

        async def stored_after_expiry() -> int:
            await asyncio.sleep(3 * EXPIRE_PAUSE_S)
            namespace = node_of(await world.has_leader()).machine.namespace
            return sum(one.size for name in namespace.below(ACCURACY) for one in namespace.history(name))

        await cluster.begin(jobs=False)
        assert await client.inside(lambda: client.deploy("m", b"weights"))
        untracked = await predict(1)
        await call("track", "regression", days=1, megabytes=1, output_name="mean")
        first = await predict(6)
        assert await label([*untracked, *first], 2) == 6
        await asyncio.gather(*(label([one], 3) for one in first[:4]), label(first[4:], 2))
        assert await sums() == [(6, 10, 18)]

        for machine in world.machines:  # a stop loses no prediction, and a kill no label
            last = await predict(1)
            await world.stop(machine.name)
            world.start(machine.name)
            assert await label(last, 1) == 1
            await asyncio.sleep(5)
            world.kill(machine.name)
            world.start(machine.name)
            await asyncio.sleep(5)
        assert await sums() == [(9, 10, 18)]

        newest = (await predict(28))[-1:]
        assert await label(newest, 1) == 1
        assert 500_000 < await stored_after_expiry() < 1_001_000
        assert (await label(first, 9), await sums()) == (0, [(10, 10, 18)])

        for machine in world.machines:
            machine.skew_ms += 2 * DAY_MS
        await asyncio.sleep(HOLD_MS / 1000 + 5)
        assert await label([*newest, *await predict(1)], 5) == 1
        assert await stored_after_expiry() < 60_000
        assert await sums() == [(1, 4, 16), (10, 10, 18)]

        # A canary is compared with the stable version's rows of the same period.
        earlier, weights = await predict(1), node_of(await world.has_leader()).machine.registry.get("m").files[0]
        trial = DeployModel("m", "onnx", [FileVersion(weights.path, weights.name, weights.version)], "new", trial=50)
        assert await label(earlier, 1) == 1
        await client.inside(lambda: client.session.call(DEPLOY, trial, timeout_s=30))
        await asyncio.sleep(10)
        assert await label([*earlier, *await predict(4)], 1) == 5
        assert [(day.version, day.rows) for day in (await call("accuracy")).online] == [(2, 2), (1, 2)]

        await call("undeploy")
        assert await client.inside(lambda: client.deploy("m", b"weights"))
        assert (await call("accuracy")).task == ""
        assert await stored_after_expiry() == 0

    cluster.world.run(story, limit_s=900)
