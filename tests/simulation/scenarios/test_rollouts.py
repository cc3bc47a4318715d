# Versions of a model come, fail and go back while machines die: no job is refused, and each has its
# answers from one version.
from __future__ import annotations

import asyncio

import pytest

from tests.simulation.fakes.models import BROKEN, SIGNS
from tests.simulation.scenario import make
from tests.simulation.world import World
from tests.support.seeds import seeds


@pytest.mark.parametrize("seed", seeds(5))
def test_deploys_mistakes_and_rollbacks_refuse_no_job_and_every_answer_is_of_the_jobs_version(seed: int) -> None:
    cluster = make(f"rolling {seed}", 5, clients=2)
    promises = cluster.promises

    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        deployer, user = cluster.clients
        for machine in world.machines:
            machine.cost.query_s = 0.1
        assert await deployer.inside(lambda: deployer.deploy("model", SIGNS + b"first"))

        async def submit() -> None:
            while not user.stopping:
                await user.run_job("model", user.rng.randrange(1, 60), user.rng.choice([0, 1, 7]))

        for _ in range(3):
            user.begin(submit)
        for step in range(12):
            match world.rng.randrange(6):
                case 0 | 1:
                    weights = SIGNS + b"%d" % step
                    await deployer.inside(lambda weights=weights: deployer.deploy("model", weights))
                case 2:
                    assert not await deployer.inside(lambda: deployer.deploy("model", BROKEN))
                case 3:
                    await deployer.inside(lambda: deployer.rollback("model"))
                case _:
                    dying = world.rng.choice(world.machines)
                    world.kill(dying.name)
                    deploying = SIGNS + b"%d" % step
                    await deployer.inside(lambda weights=deploying: deployer.deploy("model", weights))
                    world.start(dying.name)
                    await asyncio.sleep(5)
        await cluster.end()
        node = world.machines[0].node
        assert node is not None
        for job, told in promises.jobs.items():
            record = node.machine.ledger.job(job)
            wanted = {promises.weights[record.model_version].decode()} if record.queries else set()
            assert told.answered_by == wanted, f"{job} of version {record.model_version}"
        registry = node.machine.registry
        serving = registry.serving("model")
        await world.until(
            lambda: all(
                one is serving or not any(w.state == "ready" for w in one.workers) for one in registry.versions("model")
            ),
            "what no job needs is unloaded",
            10,
        )

    cluster.world.run(story, limit_s=1_200)
    assert not {what for what in promises.done if what.startswith("submit: ")}, promises.done
    assert promises.done["job success"] == len(promises.jobs) > 10
