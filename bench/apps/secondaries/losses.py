"""Random losses of holders and secondaries, under load."""

from __future__ import annotations

import argparse
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from bench.apps.secondaries.apps import KINDS, deploy
from bench.apps.secondaries.clients import Clients
from bench.apps.secondaries.machines import PATIENCE_S, Site
from bench.apps.secondaries.report import heading, insist, median_and_worst, note, row
from bench.jobs.datasets.network import Host
from tests.cluster.harness import until

WRITERS, PAUSE_S = 2, 0.3
WORST_S = 15.0
BURST_S = (0.6, 1.5)
TIMEOUT_S = 1.5
"""A request that went to the lost node must not keep its client from seeing the first answer."""


class Hit(NamedTuple):
    """What the loss of a node was for one volume."""

    app: str
    was_holder: bool
    was_silent: bool
    outage_s: float


def lose_one(site: Site, loads: dict[str, Clients], draw: random.Random) -> list[Hit]:
    roles = site.until_paired(loads)
    victim, silently = draw.choice(draw.choice([roles[app] for app in loads])), draw.random() < 0.5
    for load in loads.values():
        load.pause_s = 0
    time.sleep(draw.uniform(*BURST_S))
    began_s = time.monotonic()
    site.lose(victim, silently=silently)
    lost_s = time.monotonic()
    note(f"lost {victim}{' silently' * silently}")
    for load in loads.values():
        load.pause_s = PAUSE_S
    site.wipe(victim)
    hits = []
    for app, load in loads.items():
        outage_s = until_it_writes(load, lost_s) + lost_s - began_s
        if outage_s > WORST_S:
            note("\n  ".join([f"{app} took {outage_s:.1f} s, and its last failures were:", *load.failures[-3:]]))
        if victim in roles[app]:
            hits.append(Hit(app, victim == roles[app].holder, silently, outage_s))
    with ThreadPoolExecutor() as pool:
        checks = [pool.submit(load.faults) for load in loads.values()]
        site.boot(victim)
        insist(fault for check in checks for fault in check.result())
    site.until_healthy()
    return hits


def until_it_writes(load: Clients, since_s: float) -> float:
    try:
        return until(lambda: load.first_write_s(since_s), f"a write of {load.app}", timeout_s=PATIENCE_S / 2)
    except AssertionError as error:
        raise SystemExit("\n".join([f"FAILED: {error}", *load.failures[-3:]])) from None


def show(hits: list[Hit], loads: dict[str, Clients], losses: int) -> None:
    def cells(its: list[Hit]) -> list[object]:
        holders, secondaries = [hit for hit in its if hit.was_holder], [hit for hit in its if not hit.was_holder]
        groups = [hit for hit in holders if not hit.was_silent], [hit for hit in holders if hit.was_silent]
        times = (median_and_worst([hit.outage_s for hit in group]) for group in (holders, *groups, secondaries))
        return [f"{len(holders)}; {len(secondaries)}", *times]

    times = "Seconds to the first write, median; worst: holder", "killed", "silent", "secondary"
    heading("App", "Writes", "Losses: holder; secondary", *times)
    groups = {app: [app] for app in loads} | {"SQLite and files": [app for app in loads if not KINDS[app].in_container]}
    for title, apps in (groups | {"all": list(loads)}).items():
        writes = sum(len(loads[app].writes()) for app in apps)
        row(title, f"{writes:,}", *cells([hit for hit in hits if hit.app in apps]))
    print(f"\n{losses} losses of a node were {len(hits)} for a volume. No write was lost, and all checks passed.")


def run(hosts: list[Host], options: argparse.Namespace) -> None:
    draw, hits = random.Random(options.seed), []
    with Site(hosts) as site, ExitStack() as stack:
        for app in options.apps:
            deploy(site, app, KINDS[app])
        loads = {app: Clients(site, app, pause_s=PAUSE_S, timeout_s=TIMEOUT_S) for app in options.apps}
        for load in loads.values():
            stack.enter_context(load.running(WRITERS))
        for number in range(1, options.losses + 1):
            hits += (new := lose_one(site, loads, draw))
            note(f"{number}: " + ", ".join(f"{hit.app}{'*' * hit.was_holder} {hit.outage_s:.1f} s" for hit in new))
        show(hits, loads, options.losses)
