"""What a dataset job of very many splits costs the leader, the ledger and the planner.

    python -m bench jobs splits dispatch|cluster|cores [--splits 100000] [--workers 100] [--slots 1]
        [--measured SPLITS]

`dispatch` runs the real dispatcher and state machine in virtual time, without Raft, RPCs, planning
and commit. Its workers are light, with the real prefetch. A split is fetched for 30 ms, computed
for 2 to 2.4 s, and written and reported for 40 ms. A poll takes 2 ms.

`cluster` runs whole simulated nodes (docs/internals/simulation.md): a leader without models, and
its workers. Each split is a file in S3 and takes 2 to 2.4 s, and each request to S3 takes 30 ms.
Computing takes no virtual time, so the leader never falls behind: its CPU time says when it would.
That time includes the simulated network and disk and the heartbeats, of which more slots leave less
to each split. It includes neither TLS nor system calls. One process applies the log for all nodes,
so it is too slow for the full size: try `--workers 4 --splits 400`.

`cores` runs the computations of planning and committing in real time.
"""

from __future__ import annotations

import argparse
import gc
import random
import resource
import sys
import time
import zlib
from asyncio import events
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import msgspec

from idunno.coordinator.state_machine.schema import dataset_commands as commands
from idunno.coordinator.state_machine.schema.records import Receipt
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets import outcome
from idunno.jobs.datasets.guard import Guard
from idunno.jobs.datasets.inputs import Listing, select_inputs
from idunno.jobs.datasets.pieces import Types
from idunno.jobs.datasets.planning import Planner
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.sizing import RowCost, RunCapacity
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.datasets.stored_plan import pages_of
from idunno.jobs.store import Entry
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import Poll
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.queues import JobHead
from idunno.scheduler.leader.ledger_tasks import LedgerReady
from idunno.worker.core.task_stock import TaskPrefetch
from tests.simulation.datasets.site import Site
from tests.simulation.fakes.loop import Scheduler, new_loop
from tests.simulation.fakes.models import SimRunner
from tests.simulation.world import World
from tests.support import state_machine

ROWS = 10_000


class LightCluster:
    """Workers of one slot."""

    def __init__(self, workers, splits):
        self.state, self.loop = state_machine.World.newest(), new_loop(Scheduler(), "all")
        self.state.deployed()
        self.state.do(commands.SubmitDataset("run", "digits", "s3://lake/out/", b"{}"))
        plan = commands.PlanDataset("run", state_machine.N1, "plan", splits, splits, splits * ROWS)
        self.state.do(plan, state_machine.SYSTEM)
        self.dispatch = Dispatch(0, (), Decisions(), LedgerReady(self.state))
        self.dispatch.open(JobHead("run", "digits", "alice", 0, ROWS, 1, is_dataset=True), old=False)
        self.workers = {f"{at:016x}": SimpleNamespace(held={}, unfinished=0, free_at_s=0) for at in range(workers)}
        self.splits, self.busy_s = splits, 0.0
        self._rng, self._prefetch, self._timing = random.Random(0), TaskPrefetch(1), state_machine.timing(ROWS)

    def poll(self, node):
        worker = self.workers[node]
        free = self._prefetch.free([0] * worker.unfinished, len(worker.held))
        poll = Poll(node, 1, free, [("digits", 1)], list(worker.held.values()), 0, 0)
        self._deliver(self.dispatch.poll(poll, node, 1, int(self.loop.time() * 1000)))

    def _deliver(self, results):
        for result in results:
            worker = self.workers[result.node]
            for lease, _ in result.leases:
                if lease.task == self.splits:  # the commit
                    return
                seconds = self._rng.uniform(2.0, 2.4)
                self.busy_s += seconds
                worker.held[lease.task] = lease.held
                worker.unfinished += 1
                worker.free_at_s = max(worker.free_at_s, self.loop.time() + 0.03) + seconds
                self.loop.call_at(worker.free_at_s, self._computed, result.node, lease.task)
            self.loop.call_later(0.002, self.poll, result.node)

    def _computed(self, node, task):
        self.workers[node].unfinished -= 1
        self.loop.call_later(0.002, self.poll, node)
        self.loop.call_later(0.04, self._report, node, task)

    def _report(self, node, task):
        report = commands.CompleteSplit("run", node, task, Receipt(f"{task:032x}", ROWS), 1, ROWS, self._timing)
        self.dispatch.reporting("run", task, node)
        assert self.state.do(report, state_machine.SYSTEM).counted
        del self.workers[node].held[task]
        self._deliver(self.dispatch.completed("run", task, int(self.loop.time() * 1000), ROWS))


def dispatch(args):
    light, began_s = LightCluster(args.workers, args.splits), time.process_time()
    for node in light.workers:
        light.poll(node)
    light.loop.scheduler.run(1e9)
    cpu_s, end_s = time.process_time() - began_s, max(worker.free_at_s for worker in light.workers.values())
    machine = light.state.machine
    assert machine.ledger.counts("run").success == args.splits, light.loop.scheduler.escaped
    print(
        f"{args.workers} workers, {args.splits} splits in {end_s:.0f} s: busy {light.busy_s / args.workers / end_s:.1%}"
    )
    print(f"CPU for each split, with that of the workers: {cpu_s / args.splits * 1000:.2f} ms")
    show_ledger("before", machine)
    light.state.do(commands.CommitDataset("run", state_machine.N1, args.splits, b"{}"), state_machine.SYSTEM)
    show_ledger("after", machine)


def show_ledger(when, machine):
    sizes, left = {}, [machine.ledger]
    while left:
        if id(value := left.pop()) not in sizes and not callable(value):
            sizes[id(value)] = sys.getsizeof(value)
            left += msgspec.structs.astuple(value) if isinstance(value, msgspec.Struct) else gc.get_referents(value)
    snapshot = len(state_machine.snapshot_of(machine))
    print(f"ledger {when} the commit: {sum(sizes.values()) / 1e6:.1f} MB, snapshot {snapshot / 1e6:.1f} MB")


class Meter:
    """The CPU time of each simulated process, and the virtual time in which models compute."""

    def __init__(self, world):
        self.cpu_s, self.log_bytes = Counter(), Counter()
        self.computing = []  # from, until
        self._loop, self._since_s = None, time.thread_time()
        set_loop, run = events._set_running_loop, SimRunner.run

        def switch(loop):
            self._charge(loop)
            set_loop(loop)

        async def timed(runner, *args, **options):
            self.computing.append(span := [world.scheduler.now, float("inf")])
            try:
                return await run(runner, *args, **options)
            finally:
                span[1] = world.scheduler.now

        patch.object(events, "_set_running_loop", switch).start()
        patch.object(SimRunner, "run", timed).start()

    def _charge(self, loop):
        now_s = time.thread_time()
        self.cpu_s[self._loop] += now_s - self._since_s
        self._loop, self._since_s = loop, now_s

    def on_applied(self, machine, node, index, payload):
        self.log_bytes[machine] += len(payload)


def cluster(args):
    world = World("scale", args.workers + 1)
    site, meter = Site(world, "s3"), Meter(world)
    site.lake.latency_s = 0.03
    world.trace.note = lambda *_: None
    world.on_applied.append(meter.on_applied)
    for machine in world.machines:
        machine.config = replace(machine.config, slots=args.slots, snapshot_entries=50_000)
        machine.cost.query_s = 2.0

    async def story(world):
        await site.begin()
        await site.deploy("model", b"weights", args.workers)
        for number in range(args.splits):
            await site.put(f"in/{number:06d}.jsonl", b"%06d\n" % number)
        leader, began_s = world.leader(), world.scheduler.now
        job, ledger = await site.start(), leader.node.machine.ledger
        meter.cpu_s.clear()
        meter.log_bytes.clear()
        if args.measured:
            await world.until(lambda: ledger.counts(job).success >= args.measured, "the splits", 1e6)
        else:
            assert (await site.ended(job)).state == "success"
        now_s, done = world.scheduler.now, ledger.job(job).dataset.files_done
        busy_s = sum(min(until, now_s) - since for since, until in meter.computing) / (args.workers * args.slots)
        print(
            f"{args.workers} workers of {args.slots} slots: {done} of {args.splits} splits in {now_s - began_s:.1f} s"
        )
        print(f"busy since the submission: {busy_s / (now_s - began_s):.1%}")
        print(f"busy since the first split: {busy_s / (now_s - meter.computing[0][0]):.1%}")
        print(f"the leader's CPU for each split: {meter.cpu_s[leader.loop] / done * 1000:.2f} ms")
        print(f"log for each split, without framing: {meter.log_bytes[leader] / done:.0f} bytes")

    gc.disable()  # a collection of all nodes' objects would be charged to one
    world.run(story, limit_s=1e6)


def measured(what, work):
    """Runs `work` in a thread, as a node does, while this one tries to wake every millisecond."""
    with ThreadPoolExecutor(1) as pool:
        began_s, cpu_s = time.perf_counter(), [time.process_time()]
        future, held_s = pool.submit(work), 0.0
        while True:
            time.sleep(0.001)
            cpu_s.append(time.process_time())  # other programs do not add to it
            held_s = max(held_s, cpu_s[-1] - cpu_s[-2])
            if future.done():
                break
    print(
        f"{what:<22}{time.perf_counter() - began_s:6.2f} s, CPU {cpu_s[-1] - cpu_s[0]:5.2f} s, GIL held for "
        f"{held_s * 1000:4.0f} ms, peak so far {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024} MiB"
    )
    return future.result()


SPEC = DatasetSpec(model="model", input="s3://lake/in/", output="s3://lake/out/")


def planned(splits, content=b"", output=None):
    """The manifest of a run, after the one whose manifest is `content`."""
    files = [Entry(f"day={at // 100}/part-{at:06d}.snappy.parquet", 10**6, f"{at:032x}") for at in range(splits)]
    inputs = measured("select inputs", lambda: select_inputs(Listing(SPEC.input, files), None, Selection(SPEC)))
    cost = RowCost(0.0002, 100, 100, 20)
    last = manifests.Manifest(job="j", input=SPEC.input, plan="p", model="m" * 66, options={}, types=Types(), cost=cost)
    if content:
        last = measured("decode manifest", lambda: manifests.decode(content, SPEC.output))
    plan = measured("Planner", lambda: Planner(SPEC, inputs, last, Earlier(output or {}), RunCapacity(100)).plan({}))
    guard = measured("Guard", lambda: Guard(SPEC, inputs, last, last.model))
    measured("judge the plan", lambda: guard.check_losses(plan.manifest, Earlier(output or {})))
    assert len(plan.splits) == (0 if content else splits)
    measured("store splits", lambda: pages_of(plan.splits))
    content = measured("encode manifest", lambda: manifests.encode(plan.manifest))
    return measured("compress manifest", lambda: zlib.compress(content, 1))


def committed(stored):
    manifest = measured("decode manifest", lambda: manifests.decode(zlib.decompress(stored), "s3://lake/out/"))
    receipts = {part.task: Receipt(f"{part.task:032x}", 10_000) for part in manifest.parts}
    output = {part.name: Entry(part.name, 200_000, f"{part.task:032x}") for part in manifest.parts}

    def judge():
        done = outcome.verified(manifests.with_outcomes(manifest, receipts), output)
        assert not outcome.failed_files(done)
        manifests.check_owns(done, "s3://lake/out/", output.values())
        return outcome.without(done, outcome.obsolete_parts(done, Selection(SPEC), delete=True))

    done = measured("judge the receipts", judge)
    return measured("encode manifest", lambda: manifests.encode(done)), output


def cores(args):
    gc.freeze()
    measured("nothing", lambda: None)
    print("the first plan")
    stored = planned(args.splits)
    print("its commit")
    content, output = committed(stored)
    print(f"the next plan, from a manifest of {len(content) / 1e6:.0f} MB")
    planned(args.splits, content, output)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["dispatch", "cluster", "cores"])
    parser.add_argument("--splits", type=int, default=100_000)
    parser.add_argument("--workers", type=int, default=100, help="at least 4, or the leader works too")
    parser.add_argument("--slots", type=int, default=1)
    parser.add_argument("--measured", type=int, help="stop after so many splits")
    arguments = parser.parse_args()
    {"dispatch": dispatch, "cluster": cluster, "cores": cores}[arguments.what](arguments)
