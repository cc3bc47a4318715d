"""Request rates with a secondary, against the same app with `--no-secondary`."""

from __future__ import annotations

import argparse
import collections
import os
import statistics
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from bench.apps.secondaries.apps import KINDS, deploy
from bench.apps.secondaries.clients import call
from bench.apps.secondaries.machines import HELPERS, HTTP, Site, command_line
from bench.apps.secondaries.report import heading, row
from bench.jobs.datasets.network import Host
from bench.support.online_load import Target

BURST_S = 2
NETWORK = ("--network", "5432")
"""It makes each fsync wait for the secondary, as a server with clients of its own needs."""


class Case(NamedTuple):
    title: str
    request: str
    """A path, or options of pgbench."""
    target: float | None = None
    """At 16 clients."""


READS = Case("reads", "newest", 0.9)
CASES = {
    "wal": (READS, Case("writes", "add", 0.5)),
    "rollback": (READS, Case("writes", "add", 0.5)),
    "declared-files": (Case("uploads of 20 kB", "do/upload"),),
    "postgres": (Case("pgbench, reads", "--select-only", 0.9), Case("pgbench", "", 0.5)),
}


class Burst(NamedTuple):
    per_s: float
    cpu_us: dict[str, float]
    """Of a request, by the kind of process."""


def cpu_s(site: Site) -> collections.Counter[str]:
    """By the kind of process, with ended children. The app's includes its runner's."""
    nodes, spent = {site.pid(name) for name in site.names()}, collections.Counter()
    for process in site.processes():
        line = command_line(process)
        kind = "nodes" if process in nodes else next((kind for kind, word in HELPERS.items() if word in line), "app")
        with suppress(FileNotFoundError, ProcessLookupError):
            ticks = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[11:15]
            spent[kind] += sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    return spent


def pgbench(site: Site, app: str, options: str) -> float:
    return call(site, app, f"do/pgbench?options={quote(options)}")["result"]


def load(site: Site, app: str, case: Case, clients: int) -> Callable[[], float]:
    """The result makes one burst at the holder's gateway, and returns its rate."""
    if case.title.startswith("pgbench"):
        return partial(pgbench, site, app, f"{case.request} --no-vacuum --client {clients} --time {BURST_S}")
    holder = site.roles()[app].holder

    def with_wrk() -> float:
        with site.hosts[holder].inside():
            target = Target("http://{}:{}/web/{}/{}".format(*HTTP, app, case.request), site.pid(holder), b"{}")
            return target.burst(clients, BURST_S).per_s

    return with_wrk


def burst(site: Site, make_load: Callable[[], float]) -> Burst:
    before = cpu_s(site)
    per_s = make_load()
    spent = cpu_s(site) - before
    return Burst(per_s, {kind: spent[kind] * 1e6 / (per_s * BURST_S) for kind in ("app", *HELPERS, "nodes")})


def compare(site: Site, app: str, case: Case, clients: int, rounds: int) -> None:
    sides = [load(site, name, case, clients) for name in (app, f"{app}-alone")]
    bursts: dict[object, list[Burst]] = {side: [] for side in sides}
    for turn in range(rounds):
        for side in sides[::-1] if turn % 2 else sides:
            bursts[side].append(burst(site, side))
    ratios = sorted(ours.per_s / other.per_s for ours, other in zip(*bursts.values(), strict=True))
    rates = "; ".join(f"{statistics.median(one.per_s for one in its):,.0f}" for its in bursts.values())
    costs = [
        " + ".join(f"{statistics.median(one.cpu_us[kind] for one in its):.0f}" for kind in its[0].cpu_us)
        for its in bursts.values()
    ]
    ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    row(f"{app}: {case.title}", clients, rates, ratio, (clients > 1 and case.target) or "", *costs)


def set_up(site: Site, app: str, scale: int) -> None:
    options = NETWORK if app == "postgres" else ()
    for name, settings in ((app, ()), (f"{app}-alone", ("--no-secondary",))):
        deploy(site, name, KINDS[app], *settings, options=options)
        if app == "postgres":
            pgbench(site, name, f"--initialize --init-steps dtGvp --scale {scale}")
    site.until_paired([app])


def run(hosts: list[Host], options: argparse.Namespace) -> None:
    with Site(hosts[:3]) as site:
        cpu = "CPU µs: app + sender + receiver + gateways + nodes"
        heading("Load", "Clients", "A second: with; without", "Ratio", "Target", cpu, "without")
        for app in filter(options.apps.__contains__, CASES):
            set_up(site, app, 2 if options.quick else 16)
            for case in CASES[app]:
                for clients in (16, 1):
                    paired = site.roles()[app]
                    compare(site, app, case, clients, options.rounds * (2 if clients > 1 else 1))
                    if not paired.secondary or site.roles()[app] != paired:
                        raise SystemExit(f"FAILED: {app} has not kept its secondary")
            for name in (app, f"{app}-alone"):
                site.command("undeploy", name, "--yes", "--delete-volume")
