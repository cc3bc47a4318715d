"""Worlds in which one fault strikes at one step of a run."""

from __future__ import annotations

import asyncio
import random
from functools import cache
from itertools import product
from typing import NamedTuple
from unittest.mock import patch

from idunno.base.errors import Unavailable
from idunno.features.locations.api import REMOVE_LOCATION, RemoveLocation
from idunno.jobs.datasets import inputs
from tests.simulation.clients import Client, Promises
from tests.simulation.datasets.checked_site import CheckedSite
from tests.simulation.datasets.site import ROOTS
from tests.simulation.machine import Machine
from tests.simulation.world import World

RUNS = ("first", "second", "texts")
"""Into an empty folder; after tables have changed, come and gone; the same with groups of files."""
SETTLE_S = 1.0
"""For a machine that has woken up to do its harm."""


class Case(NamedTuple):
    store: str
    run: str
    fault: str
    step: str
    seed: int = 0


def tell(story, store: str, run: str = "second", *, seed: object = 0, nodes: int = 3):
    """`story(site)` begins before the run. After it, one more run must make the output right."""
    site = CheckedSite(World(f"datasets {seed}", nodes), store, texts=run == "texts")

    async def whole(world):
        await site.begin()
        await site.write(1, changed=5, gone=1, same=2)
        if run != "first":
            assert (await site.run()).state == "success"
            await site.write(2, changed=3, gone=0, new=1)
        result = await story(site)
        await site.converge()
        return result

    # Simulated models have no signature that could say what they take.
    with patch.object(inputs, "_grouped_kind", lambda *_: "documents" if site.texts else ""):
        return site.world.run(whole, limit_s=300)


@cache
def steps_of(store: str, run: str) -> list[str]:
    async def undisturbed(site):
        assert (await site.run()).state == "success"
        site.check_output()
        return site.steps.taken

    return tell(undisturbed, store, run)


def cases_of(fault: str, store: str, run: str, seed: int = 0) -> list[Case]:
    if (fault, store) == ("rights_withdrawn", "sdfs"):  # it has no location
        return []
    return [Case(store, run, fault, step, seed) for step in steps_of(store, run)]


def all_cases(faults, seed: int = 0) -> list[Case]:
    """Shuffled, so that the first ones are a sample."""
    cases = [case for kind in product(faults, ROOTS, RUNS) for case in cases_of(*kind, seed)]
    random.Random(f"{faults} {seed}").shuffle(cases)
    return cases


def try_case(case: Case) -> None:
    """Raises AssertionError."""
    nodes = 7 if case.fault.startswith("three") else 3
    try:
        tell(lambda site: Trial(site, case).run(), case.store, case.run, seed=tuple(case), nodes=nodes)
    except AssertionError as error:
        words = " ".join(f"'{word}'" for word in case)
        raise AssertionError(f"python -m tests.simulation.datasets --case {words}\n{error}") from error


class Trial:
    """Each fault is a method. It begins at the step, with the machine that takes it."""

    def __init__(self, site: CheckedSite, case: Case) -> None:
        self.site, self.case = site, case
        self.world, self.rng = site.world, site.world.rng
        self.submitter = Client(site.world, 2, Promises())
        self._heals = []

    async def run(self) -> None:
        reached = self._reached(lambda step: step == self.case.step)
        if self.case.fault in ("error", "outage"):
            self.site.steps.on_step.append(self._refuse)
        self._following = asyncio.ensure_future(self._follow())
        await getattr(self, self.case.fault)(await reached)
        self.site.steps.on_step.clear()
        self._thaw()
        self.world.start()
        await asyncio.sleep(SETTLE_S)

    async def worker_killed(self, worker: Machine) -> None:
        self._kill(worker)
        await self._succeeds()

    async def leader_killed(self, worker: Machine) -> None:
        await self.worker_killed(self.world.leader())

    async def three_at_once(self, worker: Machine) -> None:
        leader = [self.world.leader()] * self.rng.randrange(2)
        for machine in list(dict.fromkeys([worker, *leader, *self.rng.sample(self.world.machines, 3)]))[:3]:
            self._kill(machine)
        await self._succeeds()

    async def three_in_turn(self, worker: Machine) -> None:
        """The next two that get as far die too."""
        self._kill(worker)
        for _ in range(2):
            again = self._reached(lambda step: step.split()[:-1] == self.case.step.split()[:-1])
            await asyncio.wait([again, self._following], return_when=asyncio.FIRST_COMPLETED)
            if again.done():
                self._kill(again.result())
        await self._succeeds()

    async def worker_frozen(self, worker: Machine) -> None:
        """Until the run has ended."""
        self._freeze(worker)
        await self._succeeds()

    async def leader_frozen(self, worker: Machine) -> None:
        await self.worker_frozen(self.world.leader())

    async def worker_wakes(self, worker: Machine) -> None:
        """While another one does its task."""
        self._freeze(worker)
        await asyncio.sleep(SETTLE_S)
        self._thaw_within(24)
        await self._succeeds()

    async def client_lost(self, worker: Machine) -> None:
        self.submitter.loop.freeze()
        if self.rng.randrange(2):
            self.submitter.loop.kill()
            self.submitter.host.process_ends(power_lost=False)
        await self._succeeds()

    async def cancelled(self, worker: Machine) -> None:
        await self.site.cancel(self.site.job)

    async def overtaken(self, worker: Machine) -> None:
        """It wakes up after a newer run on another input."""
        await self._start_newer(worker)
        await self._succeeds()

    async def overtaken_and_wakes(self, worker: Machine) -> None:
        """During the newer run."""
        await self._start_newer(worker)
        self._thaw_within(70)
        await self._may_fail()

    async def error(self, worker: Machine) -> None:
        """After a call, the store has done what it was asked."""
        await self._succeeds()

    async def outage(self, worker: Machine) -> None:
        await self._may_fail()

    async def input_changes(self, worker: Machine) -> None:
        await self._change_input()
        await self._may_fail()

    async def listing_flickers(self, worker: Machine) -> None:
        self.site.steps.hidden = {"same.jsonl", "same/1.txt"}
        await self.site.ended(self.site.job)
        self.site.steps.hidden = set()

    async def redeployed(self, worker: Machine) -> None:
        for machine in self.world.machines:
            machine.cost.load_s = machine.cost.start_s = 0.001  # or the run would be over first
        await self.site.deploy_next()
        await self._succeeds()

    async def rights_withdrawn(self, worker: Machine) -> None:
        site = self.site
        await site.call(REMOVE_LOCATION, RemoveLocation(site.root))
        await asyncio.sleep(4 * site.lake.latency_s)  # calls that are under way
        site.changes.clear()
        await self._may_fail()
        assert not site.changes, f"changed without the right: {site.changes}"
        await site.add_location()

    async def _follow(self) -> None:
        await self.site.ended(await self.site.start(client=self.submitter), self.submitter)

    def _reached(self, is_wanted) -> asyncio.Future[Machine]:
        reached = self.world.loop.create_future()

        def note(step: str, machine: Machine) -> None:
            if not reached.done() and is_wanted(step):
                reached.set_result(machine)

        self.site.steps.on_step.append(note)
        return reached

    def _refuse(self, step: str, machine: Machine) -> None:
        if self.case.step in (self.site.steps.taken if self.case.fault == "outage" else [step]):
            raise Unavailable("the store responds with 503")

    def _kill(self, machine: Machine) -> None:
        self.rng.choice([self.world.kill, self.world.lose_power])(machine.name)

    def _freeze(self, machine: Machine) -> None:
        """Mostly it is cut off too. Otherwise the first that it hears is to drop its tasks."""
        self.world.freeze(machine.name)
        if self.case.store != "sdfs" and self.rng.randrange(4):
            others = [other.name for other in self.world.machines if other is not machine]
            self._heals.append(self.world.partition([machine.name], others))

    def _thaw(self) -> None:
        for machine in self.world.machines:
            if machine.running and not machine.serving:
                self.site.late |= self.site.steps.unstoppable[machine]
        self.world.thaw()
        while self._heals:
            self.world.loop.call_later(SETTLE_S / 2, self._heals.pop())

    def _thaw_within(self, steps: int) -> None:
        count = len(self.site.steps.taken) + self.rng.randrange(steps)
        self._reached(lambda _: len(self.site.steps.taken) > count).add_done_callback(lambda _: self._thaw())

    async def _change_input(self) -> None:
        await self.site.write(3, changed=self.rng.choice([1, 3, 6]), new=self.rng.randrange(2))
        await self.site.write(1, gone=self.rng.randrange(2))  # it comes back as it was

    async def _start_newer(self, worker: Machine) -> None:
        self._freeze(worker)
        await self.site.cancel(self.site.job)
        await self._change_input()
        await self.site.start()

    async def _succeeds(self) -> None:
        info = await self.site.ended(self.site.job)
        assert info.state == "success", f"the run has failed: {info.reason}"
        self.site.check_output()

    async def _may_fail(self) -> None:
        if (await self.site.ended(self.site.job)).state == "success":
            self.site.check_output()


FAULTS = [name for name in vars(Trial) if not name.startswith("_") and name != "run"]
