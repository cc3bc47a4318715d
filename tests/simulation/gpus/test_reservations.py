"""Containers keep their GPUs through rollouts and faults. The driver reports any card that is given
twice."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial

import pytest

from idunno.base.errors import IdunnoError, NotReady
from idunno.client.deploy.models import Models
from idunno.client.serving.predictions import Predictions
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.commands import Promote, SetApplication
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import StatedNeeds
from idunno.node.services.attention import lacking_gpus
from idunno.scheduler.api.calls import GET_JOB, GET_MODEL, UNDEPLOY, GetJob, GetModel, UndeployModel
from idunno.wire.calls import Actor, Role
from tests.simulation.clients import Client
from tests.simulation.fakes.engines import LOAD_S, Driver, cards_of
from tests.simulation.fakes.models import BROKEN
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.simulation.world import ADMIN
from tests.support.seeds import seeds

WHOLE = StatedNeeds(device="gpu", container="amd64")
ONNX = StatedNeeds(device="gpu")


def share(gigabytes: int) -> StatedNeeds:
    return StatedNeeds(device="gpu", container="amd64", gpu_memory=gigabytes * 10**9)


class Site:
    """A world whose machines have so many cards each, and a user who sends requests."""

    def __init__(self, seed: str, *cards: int) -> None:
        self.cluster = make(f"gpus {seed}", len(cards), clients=1, gateways=True)
        self.world, self.admin = self.cluster.world, self.cluster.clients[0]
        self.user = Client(self.world, 10, self.cluster.promises, self.world.machines)
        self.answers: dict[str, Counter] = {}  # versions, and codes of errors
        for machine, count in zip(self.world.machines, cards, strict=True):
            machine.gpus, machine.driver = cards_of(machine.name, count), Driver(self.world.found)

    def run(self, story) -> None:
        async def whole(world) -> None:
            world.start()
            await world.has_leader()
            await world.add_admin()
            await story()
            await self.user.finish()
            await self.cluster.end()

        self.world.run(whole, limit_s=1_500)

    @property
    def state(self):
        return node_of(self.world.leader()).machine

    async def deploy(self, model: str, weights: bytes = b"", *, needs=WHOLE, **options) -> bool:
        return await self.admin.inside(partial(self.admin.deploy, model, weights, needs=needs, **options))

    async def call(self, method, request):
        return await self.admin.inside(partial(self.admin.session.call, method, request, timeout_s=20))

    async def propose(self, command) -> None:
        leader, actor = self.world.leader(), Actor(ADMIN, Role.ADMIN)
        await self.world.inside(
            leader.name, partial(node_of(leader).coordinator.propose, command, actor=actor, timeout_s=10)
        )

    async def configure(self, model: str, **settings) -> None:
        await self.propose(SetConfig(model, ModelConfig(**settings), ()))

    async def undeploy(self, model: str) -> None:
        await self.call(UNDEPLOY, UndeployModel(model, f"{self.world.rng.getrandbits(128):032x}"))

    async def reason(self, model: str) -> str:
        return (await self.call(GET_MODEL, GetModel(model))).reason

    async def predict(self, model: str):
        api = Predictions(self.user.session, self.user.files, 30.0)
        return (await api.predict(model, [self.user.rng.getrandbits(48)])).version

    def send_requests(self, model: str) -> None:
        answers = self.answers[model] = Counter()

        async def send() -> None:
            while not self.user.stopping:
                try:
                    answers[await self.predict(model)] += 1
                except IdunnoError as error:
                    answers[error.code] += 1
                await asyncio.sleep(0.2)

        self.user.begin(send)

    def engines(self, model: str) -> list:
        return [one for machine in self.world.machines for one in machine.driver.engines(model)]

    def versions(self, model: str) -> list[int]:
        return sorted(engine.role.version for engine in self.engines(model))

    def loads(self, model: str) -> int:
        return sum(name == model for machine in self.world.machines for name, _ in machine.driver.loads)

    async def serves(self, model: str, versions: list[int], within_s: float = 90.0) -> None:
        await self.world.until(lambda: self.versions(model) == versions, f"{model} to run {versions}", within_s)

    async def fewest_during(self, model: str, work) -> int:
        """The fewest containers that served at any moment."""
        task, fewest = asyncio.ensure_future(work), len(self.engines(model))
        while not task.done():
            await asyncio.sleep(0.1)
            fewest = min(fewest, len(self.engines(model)))
        task.result()
        return fewest


@pytest.mark.smoke
def test_replicas_fill_the_cards_and_are_replaced_in_turn_beside_another_deployment() -> None:
    site = Site("in turn", 2, 2, 0)

    async def story() -> None:
        assert await site.deploy("other")
        assert not await site.deploy("app", workers=4)
        assert await site.deploy("app", workers=3)
        assert site.versions("app") == [1, 1, 1]
        assert not await site.deploy("third")
        site.send_requests("app"), site.send_requests("other")

        assert await site.fewest_during("app", site.deploy("app", workers=3)) == 2
        assert site.versions("app") == [2, 2, 2]
        assert await site.fewest_during("app", site.deploy("app", BROKEN, workers=3)) == 2
        await site.serves("app", [2, 2, 2])
        assert await site.fewest_during("app", site.admin.inside(partial(site.admin.rollback, "app"))) == 2
        await site.serves("app", [1, 1, 1])
        assert site.answers["app"].keys() == {1, 2}
        assert site.answers["other"].keys() == {1}
        assert site.loads("other") == 1

    site.run(story)


def test_the_old_replicas_get_requests_until_they_are_replaced() -> None:
    site = Site("split", 4)

    async def story() -> None:
        assert await site.deploy("app", workers=4)
        rollout = asyncio.ensure_future(site.deploy("app", workers=4))
        await site.world.until(lambda: site.state.registry.get("app").version == 2, "the switch", 60)
        site.send_requests("app")
        assert await rollout
        assert site.answers["app"].keys() == {1, 2}
        assert [await site.user.inside(partial(site.predict, "app")) for _ in range(20)] == [2] * 20

    site.run(story)


def test_one_replica_takes_a_free_card_or_announces_its_outage_and_returns_after_a_failure() -> None:
    site = Site("outage", 2)

    async def story() -> None:
        assert await site.deploy("app")
        assert await site.fewest_during("app", site.deploy("app")) == 1
        assert await site.fewest_during("app", site.deploy("app", BROKEN)) == 1
        assert site.loads("app") == 3
        assert await site.deploy("other")

        failing = asyncio.ensure_future(site.deploy("app", BROKEN))
        await site.serves("app", [])
        assert not await site.deploy("thief")
        with pytest.raises(NotReady):
            await site.user.inside(partial(site.predict, "app"))
        assert not await failing
        await site.serves("app", [2])
        assert site.admin.outages == [("app", 4)]
        assert await site.deploy("app")
        assert site.versions("app") == [5]
        assert site.loads("other") == 1

    site.run(story)


def test_the_replica_of_a_dead_machine_moves_when_a_card_is_free() -> None:
    site = Site("death", 1, 1, 0)

    async def story() -> None:
        assert await site.deploy("a")
        assert await site.deploy("b")
        [dying] = [machine for machine in site.world.machines if machine.driver.engines("a")]
        site.world.kill(dying.name)
        await site.world.until(lambda: site.world.leader() and list(lacking_gpus(site.state)), "the problem", 60)
        [problem] = lacking_gpus(site.state)
        assert (problem.model, problem.level) == ("a", "now")
        assert "b version 1" in await site.reason("a")

        site.world.start(dying.name)
        await site.serves("a", [1])
        site.world.kill(dying.name)
        await site.undeploy("b")
        await site.serves("a", [1])
        site.world.start(dying.name)
        await site.world.until(site.cluster.one, "its return", 60)
        assert await site.deploy("b")
        assert dying.driver.engines("b")
        assert not list(lacking_gpus(site.state))

    site.run(story)


def test_of_two_deploys_for_the_last_card_one_is_refused() -> None:
    site = Site("race", 1, 0, 0)

    async def story() -> None:
        assert sorted(await asyncio.gather(site.deploy("a"), site.deploy("b"))) == [False, True]
        assert len(site.state.registry.models()) == 1

    site.run(story)


def test_shares_fill_one_card_and_leave_the_other_whole() -> None:
    site = Site("shares", 2)

    async def story() -> None:
        assert await site.deploy("a", needs=share(10))
        assert await site.deploy("b", needs=share(10))
        assert await site.deploy("whole")
        assert not await site.deploy("c", needs=share(5))
        assert await site.deploy("c", needs=share(4))
        assert await site.deploy("a", needs=StatedNeeds(container="amd64"))  # it inherits its share
        assert [site.loads(model) for model in ("a", "b", "c", "whole")] == [2, 1, 1, 1]

    site.run(story)


def test_onnx_models_move_to_what_is_not_reserved_and_keep_one_card() -> None:
    site = Site("onnx", 2)

    async def story() -> None:
        assert await site.deploy("x", needs=ONNX)
        assert await site.deploy("y", needs=ONNX)
        site.send_requests("x"), site.send_requests("y")
        assert await site.deploy("app")
        assert not await site.deploy("second")
        assert await site.deploy("second", needs=share(20))
        await asyncio.sleep(5)
        assert site.answers["x"].keys() == site.answers["y"].keys() == {1}

        await site.undeploy("x"), await site.undeploy("y"), await site.undeploy("second")
        assert await site.deploy("second")
        assert not await site.deploy("x", needs=ONNX)

    site.run(story)


def test_a_job_keeps_its_version_on_a_card() -> None:
    site = Site("job", 2)

    async def story() -> None:
        site.world.machines[0].cost.query_s = 1.0
        assert await site.deploy("model")
        assert await site.deploy("other")
        job = site.admin.inside(partial(site.admin.run_job, "model", 60, 2))
        job = asyncio.ensure_future(job)
        await site.world.until(lambda: site.cluster.promises.jobs, "the job")
        assert not await site.deploy("model")
        await site.undeploy("other")
        assert await site.deploy("model")
        assert site.versions("model") == [1, 2]
        await job
        await site.serves("model", [2])

    site.run(story)


def test_new_settings_restart_the_replicas_of_all_machines_in_turn() -> None:
    site = Site("settings", 2, 1, 0)

    async def configure() -> None:
        await site.configure("app", memory=10**9)
        await site.world.until(lambda: site.loads("app") == 6 and len(site.engines("app")) == 3, "restarts", 90)

    async def story() -> None:
        assert await site.deploy("app", workers=3)
        assert await site.fewest_during("app", configure()) == 2
        assert {engine.spec.settings.memory_bytes for engine in site.engines("app")} == {10**9}

    site.run(story)


def test_a_broken_card_stops_a_rollout_and_the_old_replicas_serve_on() -> None:
    site = Site("broken card", 3)

    async def story() -> None:
        assert await site.deploy("app", workers=3)
        [machine] = site.world.machines
        machine.driver.broken = {machine.gpus[1].device.id}
        assert await site.deploy("app", workers=3)
        await asyncio.sleep(5 * LOAD_S)
        assert site.versions("app") == [1, 2]
        assert "fallen off the bus" in await site.reason("app")
        machine.driver.broken = set()
        await site.serves("app", [2, 2, 2])

    site.run(story)


def test_a_replica_that_comes_right_after_another_has_gone_runs_on_its_own_card() -> None:
    site = Site("numbers", 3)

    async def story() -> None:
        assert await site.deploy("first")
        await site.configure("app", workers=2)
        assert await site.deploy("app")
        await site.undeploy("first")
        await site.configure("app", workers=1)
        await site.world.until(lambda: len(site.state.registry.replicas("app")) == 1, "one replica")
        await site.configure("app", workers=2)
        await site.world.until(lambda: site.loads("app") == 3, "another container")
        assert await site.deploy("next")

    site.run(story)


def test_a_version_that_an_application_pins_keeps_its_card() -> None:
    site = Site("pinned", 1)

    async def story() -> None:
        assert await site.deploy("app")
        stage = StageRecord(variants=(VariantRecord(model="app", version=1, weight=100),))
        await site.propose(SetApplication(ApplicationRecord(name="pipeline", stages=(stage,))))
        assert not await site.deploy("app")
        assert site.versions("app") == [1]

    site.run(story)


def test_a_canary_needs_a_free_card_and_frees_the_old_one_when_it_is_promoted() -> None:
    site = Site("canary", 2)

    async def story() -> None:
        assert await site.deploy("app", workers=2)
        assert not await site.deploy("app", trial=50)
        assert await site.deploy("app")
        assert await site.deploy("app", trial=50)
        assert site.versions("app") == [2, 3]
        await site.propose(Promote("app", 100))
        await site.serves("app", [3])
        assert await site.deploy("other")

    site.run(story)


def test_a_rollback_ends_with_the_replicas_that_fit() -> None:
    site = Site("shapes", 4)

    async def story() -> None:
        assert await site.deploy("app", needs=StatedNeeds(device="gpu", container="amd64", gpus=2), workers=2)
        assert await site.deploy("app", workers=3)
        assert await site.deploy("other")
        await site.admin.inside(partial(site.admin.rollback, "app"))
        await site.serves("app", [1])
        assert [problem.level for problem in lacking_gpus(site.state)] == ["soon"]

    site.run(story)


def test_a_replica_that_fails_on_two_machines_backs_off() -> None:
    site = Site("two broken", 1, 1, 1)

    async def story() -> None:
        for machine in site.world.machines[1:]:
            machine.driver.broken = {machine.gpus[0].device.id}
        assert await site.deploy("app", workers=2)
        await asyncio.sleep(200)
        assert site.loads("app") < 12

    site.run(story)


def test_a_rollout_replaces_a_failed_replica_before_the_last_ready_one() -> None:
    site = Site("failed first", 1, 1, 0)

    async def story() -> None:
        assert await site.deploy("app", workers=2)
        machine = site.world.machines[1]
        machine.driver.broken = {machine.gpus[0].device.id}
        machine.loop.call_soon(machine.driver.engines()[0].die)
        await site.world.until(lambda: any(one.error for one in site.state.registry.get("app").workers), "it", 100)
        machine.driver.broken = set()
        assert await site.fewest_during("app", site.deploy("app", workers=2)) == 1

    site.run(story)


@pytest.mark.parametrize("seed", seeds(4))
def test_no_card_is_given_twice_under_deploys_and_faults(seed: int) -> None:
    site = Site(f"storm {seed}", 2, 2, 2)
    world, shapes = site.world, [WHOLE, WHOLE, share(10), StatedNeeds(device="gpu", container="amd64", gpus=2)]

    async def change(model: str) -> None:
        while not site.user.stopping:
            match world.rng.randrange(6):
                case 0:
                    await site.admin.inside(partial(site.admin.rollback, model))
                case chance:
                    weights, workers = BROKEN if chance == 1 else b"", world.rng.randint(1, 3)
                    deploy = site.deploy(model, weights, needs=world.rng.choice(shapes), workers=workers)
                    await asyncio.wait([asyncio.ensure_future(deploy)], timeout=world.rng.choice([3, 12, 60]))
            await asyncio.sleep(world.rng.random() * 3)

    async def kill_containers() -> None:
        for _ in range(4):
            await asyncio.sleep(world.rng.uniform(5, 25))
            machine = world.rng.choice(world.machines)
            if engines := machine.driver.engines():
                machine.loop.call_soon(world.rng.choice(engines).die)

    async def story() -> None:
        assert await site.deploy("a")
        assert await site.deploy("b")
        changes = asyncio.gather(change("a"), change("b"))
        faults = site.cluster.faults.storm(60, ["kill", "stop", "freeze", "partition"], 10)
        await asyncio.gather(faults, kill_containers())
        site.cluster.faults.end_all()
        site.user.stopping = True
        await changes

        def is_settled() -> bool:
            registry = site.state.registry
            return all(
                site.versions(model) == [one.version for one in registry.replicas(model)]
                and set(site.versions(model)) <= {registry.get(model).version}
                for model in "ab"
            )

        await world.until(lambda: world.leader() and is_settled(), "one container for each replica", 200)

    site.run(story)


async def switch(site, verb, model):
    method = getattr(Models(site.admin.session, site.admin.files, 120.0), verb)
    return await site.admin.inside(partial(method, model))


@pytest.mark.parametrize("needs", [WHOLE, StatedNeeds()], ids=["gpu", "cpu"])
def test_a_job_waits_through_a_stop_and_a_new_leader(needs) -> None:
    site = Site("stop", 1, 0, 0)
    world, jobs = site.world, site.cluster.promises.jobs

    async def story() -> None:
        for machine in world.machines:
            machine.cost.query_s = 1.0
        assert await site.deploy("model", needs=needs)
        running = site.admin.inside(partial(site.admin.run_job, "model", 60, 2))
        await world.until(lambda: any(one.info.done for one in jobs.values()), "the first rows", 200)
        (job,) = jobs
        assert (await switch(site, "stop", "model")).stopped
        await site.serves("model", [])
        with pytest.raises(NotReady, match="idunno start model"):
            await site.user.inside(partial(site.predict, "model"))

        assert await site.deploy("other")  # on the only card
        await world.stop(name := world.leader().name)
        await world.has_leader()
        world.start(name)
        waiting = await site.call(GET_JOB, GetJob(job))
        await asyncio.sleep(10)
        later = await site.call(GET_JOB, GetJob(job))
        assert (later.state, later.done) == ("running", waiting.done)
        assert "idunno start model" in later.reason
        assert not site.state.registry.get("model").workers

        if needs is WHOLE:
            for _ in range(2):
                with pytest.raises(NotReady):
                    await switch(site, "start", "model")
            assert not site.state.registry.is_stopped("model")
            await asyncio.sleep(10)
            assert (site.versions("model"), site.versions("other")) == ([], [1])
            await switch(site, "stop", "other")
        assert (await switch(site, "start", "model")).state == "deployed"
        assert await site.user.inside(partial(site.predict, "model")) == 1
        await running
        assert (jobs[job].info.state, jobs[job].info.errors) == ("success", 0)

    site.run(story)


def test_a_stopped_model_whose_card_is_taken_can_get_a_version_without_one() -> None:
    site = Site("no room", 1)

    async def story() -> None:
        assert await site.deploy("model")
        await switch(site, "stop", "model")
        assert await site.deploy("other")
        with pytest.raises(NotReady):
            await switch(site, "start", "model")
        assert await site.deploy("model", b"second", needs=StatedNeeds(device="cpu"))
        assert await site.user.inside(partial(site.predict, "model")) == 2

    site.run(story)
