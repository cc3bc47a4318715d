"""All serving parts at once on three hosts, while nodes are killed, frozen and partitioned.

    python -m bench faults soak MINUTES [--upgrade-from OLD/bin/idunno] [--idunno NEW/bin/idunno]
        [--chat MODEL.gguf] [--dir NEW_FOLDER]

It checks every answer, and exits with 1 if one was wrong or lost, a request to a healthy node
failed, a process outlived its node, or memory kept growing. With --upgrade-from, the cluster starts
on that release, 0.7.0 or later, and is upgraded node by node under all loads that 0.7.0 can serve.

Among them are an app in a container, an app with a volume, a domain with a wildcard certificate,
and a container that calls two deployments through links. The volume's app may fail while a fault
hits its holder, but must keep every write that it has acknowledged. Without --chat, the chat model
is a tiny one with random weights.

After the upgrade, it adds slow uploads and downloads, which are compared byte for byte, and an app
that sleeps between its requests.

A node's memory grows at first, up to these bounds: Raft's log cache, the worker's history of tasks,
and the records of finished jobs and durable requests until they expire.

It needs root, iproute2, redis-server, the extra `test`, and what `scripts/test --containers`
installs. At its start it downloads wheels and MiniLM, but no image. The folder keeps events.jsonl
(faults and violations), usage.jsonl (memory, threads and files), report.json and the nodes'
directories.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bench.faults.soak import (
    chats,
    containers,
    datasets,
    domain,
    links,
    loads,
    sleepers,
    slow_clients,
    volumes,
    web_apps,
)
from bench.faults.soak.clients import Clients, Excused
from bench.faults.soak.hosts import CLIENT, OUTAGE_S, Host, enter_private_network, send, until
from bench.faults.soak.inputs import Inputs
from bench.faults.soak.journal import VIOLATIONS, Journal, Violation
from tests.containers.engine import Engine, busybox_image

FAULTS = ("kill", "freeze", "partition", "restart", "kill gateway", "freeze node alone", "kill models")
CALM_S = 20
SAMPLE_S = 15
GROWTH_MAX = 1.1
"""Of n1's memory, from the third quarter of the run to the fourth."""


class Soak:
    def __init__(self, folder: Path, inputs: Inputs, first: Path, release: Path) -> None:
        self.folder, self.release = folder, release
        self.journal = Journal(folder)
        self.hosts = [Host(number, folder, first) for number in (1, 2, 3)]
        self.clients = Clients(self.hosts, self.journal, first, release)
        self.world = loads.World(self.clients, inputs, self.journal)
        self.running: dict[loads.Load, threading.Thread] = {}
        self.over = threading.Event()
        self.usage: list[dict] = []

    def make_cluster(self) -> None:
        first, *others = self.hosts
        token = first.create("init")["token"]
        first.start()
        until((first.directory / "node.sock").exists, "the first node")
        new_token = partial(first.run, "token", "new", "--role", "admin", "--cluster", first.directory)
        self.clients.key = new_token("--http", "soak", "--model", "*")["token"]
        for host in others:
            host.create("join", first.address, "--token", token)
            if host.name in loads.Placed.NODES:
                host.configure("labels", "big")
            host.start()
        until(lambda: all(map(self.clients.is_ready, self.hosts)), "all nodes")
        self.clients.command("login", first.address, "--token", new_token()["token"])

    def checked(self, name: str, action: Callable[[], None]) -> None:
        try:
            action()
        except Excused:
            self.journal.count(f"{name}: failed at a disturbed node")
        except Violation as violation:
            self.journal.note(violation.kind, during=name, **violation.details)
        except Exception:  # noqa: BLE001 - an unexpected response fails the soak, but must not end its load
            self.journal.note("FAILED", during=name, error=traceback.format_exc(limit=-3))
        else:
            self.journal.count(f"{name}: right")

    def begin(self, *new: loads.Load) -> None:
        def repeat(load: loads.Load) -> None:
            for turn in itertools.count():
                self.checked(load.name, partial(load.step, turn))
                if self.over.wait(load.pause_s):
                    return

        for load in new:
            load.set_up()
            self.running[load] = threading.Thread(target=repeat, args=(load,), daemon=True)
            self.running[load].start()

    def restart(self, host: Host, number: int, pause_s: float = 0) -> None:
        if orphans := host.end(number):
            self.journal.note("ORPHANS", node=host.name, pids=orphans)
        time.sleep(pause_s)
        host.program = self.release
        host.start()

    def inject(self, fault: str, host: Host) -> None:
        action = {
            "kill": lambda: self.restart(host, signal.SIGKILL, OUTAGE_S),
            "restart": lambda: self.restart(host, signal.SIGTERM),
            "upgrade": lambda: self.restart(host, signal.SIGTERM),
            "freeze": lambda: host.freeze([host.node, *host.processes()]),
            "freeze node alone": lambda: host.freeze([host.node]),
            "partition": lambda: host.partition([other for other in self.hosts if other is not host]),
            "kill gateway": lambda: send(host.processes("gateway"), signal.SIGKILL),
            "kill models": lambda: send(host.processes("model"), signal.SIGKILL),
        }[fault]
        self.journal.note(f"fault: {fault}", node=host.name)
        # A node without its models' processes must go on answering.
        with self.journal.disturbing("models" if fault == "kill models" else host.name):
            action()
            undone = time.monotonic()
            until(partial(self.clients.is_ready, host), f"{host.name} to be ready")
        self.journal.note("ready again", node=host.name, seconds=round(time.monotonic() - undone, 1))

    def upgrade(self) -> None:
        for host in self.hosts:
            if host.program != self.release:
                time.sleep(CALM_S)
                self.inject("upgrade", host)

    def raise_version(self) -> None:
        if self.clients.program != self.release:
            time.sleep(CALM_S)
            self.clients.program = self.release
            self.journal.note("upgraded", response=self.clients.command("upgrade"))

    def disturb(self, turn: int) -> None:
        """Two of three faults hit the scheduler. No process of n1 is ended, so that its memory can
        be followed."""
        fault, scheduler = FAULTS[turn % len(FAULTS)], self.clients.command("status")["scheduler"]
        hosts = self.hosts[1:] if fault.startswith(("kill", "restart")) else self.hosts
        host = random.choice([host for host in hosts if host.name == scheduler and turn % 3 != 2] or hosts)
        self.journal.count("faults at the scheduler", host.name == scheduler)
        self.inject(fault, host)

    def sample(self) -> None:
        while not self.over.wait(SAMPLE_S):
            self.usage.append(self.hosts[0].usage())
            with (self.folder / "usage.jsonl").open("a") as lines:
                print(json.dumps(self.usage[-1]), file=lines)

    def run(self, minutes: float) -> None:
        self.make_cluster()
        world, marks = self.world, {}
        self.begin(loads.Deploys(world, marks), *(loads.Online(world, host, marks) for host in self.hosts))
        self.begin(loads.Durable(world), loads.Jobs(world), loads.Dashboard(world))
        self.begin(loads.Tables(world), loads.Feedback(world), loads.Stream(world))
        self.begin(loads.Embeddings(world), loads.Batches(world), chats.Chat(world))
        self.begin(chats.Responses(world), chats.Messages(world), chats.TokenCounts(world))
        self.begin(loads.LimitedKey(world), datasets.Schedule(world))
        self.begin(loads.Placed(world), web_apps.WebApp(world), datasets.DeltaRuns(world))
        volume = volumes.Volume(world)
        self.begin(containers.Container(world), volume, volumes.VolumeChanges(world, volume))
        self.begin(domain.Domain(world), links.Links(world))
        self.upgrade()
        self.raise_version()
        self.begin(slow_clients.SlowDownloads(world), slow_clients.SlowUploads(world), sleepers.Sleeper(world))
        threading.Thread(target=self.sample, daemon=True).start()
        self.journal.note("all loads run")
        deadline = time.monotonic() + 60 * minutes
        for turn in itertools.count():
            time.sleep(CALM_S)
            if time.monotonic() > deadline:
                break
            self.checked("faults", partial(self.disturb, turn))
        self.over.set()
        for load, thread in self.running.items():
            thread.join()
            self.checked("final checks", load.finish)

    def quarters(self) -> dict[str, list[float]]:
        """n1's median usage in each quarter of the run."""
        size = len(self.usage) // 4
        parts = [self.usage[at * size : (at + 1) * size] for at in range(4)]
        return {
            f"{kind} {what}": [
                round(statistics.median(one.get(kind, {}).get(what, 0) for one in part)) for part in parts
            ]
            for kind in ("node", "gateway", "model")
            for what in ("mb", "threads", "files", "processes")
        }

    def report(self) -> dict:
        usage = self.quarters()
        for name, (*_, third, fourth) in usage.items():
            if name.endswith("mb") and fourth > GROWTH_MAX * third:
                self.journal.note("GROWS", usage=name, third=third, fourth=fourth)
        seconds = {
            name: [round(sorted(times)[int(share * (len(times) - 1))], 3) for share in (0.5, 0.99, 1)]
            for name, times in self.journal.latencies.items()
        }
        return {"counts": dict(sorted(self.journal.counts.items())), "median, p99, longest": seconds, "n1": usage}

    def stop(self) -> None:
        self.over.set()
        for host in self.hosts:
            if host.node and host.node.poll() is None:
                with self.journal.disturbing(host.name):
                    host.end(signal.SIGKILL)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("minutes", type=float, help="of faults under all loads; at least 2")
    parser.add_argument("--chat", type=Path, help="a small GGUF chat model")
    parser.add_argument("--upgrade-from", type=Path, help="the `idunno` command of the previous release")
    parser.add_argument(
        "--idunno", type=Path, default=Path(sys.executable).with_name("idunno"), help="the one under test"
    )
    parser.add_argument("--dir", type=Path, help="a new folder; by default a temporary one")
    options = parser.parse_args()
    folder = (options.dir or Path(tempfile.mkdtemp(prefix="soak-"), "run")).resolve()
    folder.mkdir(parents=True)
    inputs = Inputs(folder / "inputs", options.chat)
    busybox_image()
    enter_private_network()
    for name in [
        name for name in os.environ if name.lower().endswith("_proxy") or name in ("PYTHONPATH", "IDUNNO_CLUSTER")
    ]:
        del os.environ[name]
    os.environ.update(IDUNNO_HOME=str(folder / "home"), PIP_NO_INDEX="1", PIP_FIND_LINKS=str(inputs.wheels))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        settings = ["--bind", CLIENT, "--port", str(loads.REDIS_PORT), "--protected-mode", "no", "--save", ""]
        broker = stack.enter_context(
            subprocess.Popen(["redis-server", *settings], stdout=subprocess.DEVNULL, cwd=folder)
        )
        stack.callback(broker.kill)
        engine = Engine(Path(tempfile.mkdtemp(prefix="soak-engine-")))  # Podman refuses a long path
        stack.callback(engine.remove)
        os.environ.update(engine.variables)
        soak = Soak(folder, inputs, options.upgrade_from or options.idunno, options.idunno)
        stack.callback(soak.stop)
        soak.run(options.minutes)
        report = soak.report()
    (folder / "report.json").write_text(json.dumps(report))
    for title, rows in report.items():
        print(title, *(f"  {name}: {value}" for name, value in rows.items()), sep="\n")
    print(f"Details: {folder}")
    return int(any(soak.journal.counts[kind] for kind in VIOLATIONS))


if __name__ == "__main__":
    sys.exit(main())
