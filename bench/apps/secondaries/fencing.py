"""A holder is suspended or cut off, and returns, while clients read and write through it."""

from __future__ import annotations

import argparse
import random
import time

from bench.apps.secondaries.apps import KINDS, deploy
from bench.apps.secondaries.clients import Clients
from bench.apps.secondaries.losses import TIMEOUT_S, until_it_writes
from bench.apps.secondaries.machines import Site
from bench.apps.secondaries.report import heading, insist, median_and_worst, note, row
from bench.jobs.datasets.network import Host

APPS = ("wal", "files", "redis")
PAUSE_S = 0.05
OVERLAP_S = 3.0
"""So long, the new process serves before the old holder returns, and again after that."""
BRIEF_S = (1.0, 7.0)
"""These faults end around the moment of the promotion."""


def disturb(site: Site, load: Clients, fault: str, brief_s: float | None) -> float | None:
    """Returns the seconds until the new holder's first write, unless the fault is brief."""
    holder, outage_s = site.until_paired([load.app])[load.app].holder, None
    note(f"{load.app}: {holder} is {fault}" + (f" for {brief_s:.1f} s" if brief_s else ""))
    site.withdraw(holder)
    with load.running(2, 2, node=holder), load.running(2, 1):
        until_it_writes(load, time.monotonic())
        with site.suspended(holder) if fault == "suspended" else site.cut_off(holder):
            if brief_s is None:
                outage_s = until_it_writes(load, time.monotonic())
            time.sleep(brief_s or OVERLAP_S)
        until_it_writes(load, time.monotonic())
        site.until_healthy()
        time.sleep(OVERLAP_S)
    site.admit(holder)
    insist(load.faults())
    return outage_s


def run(hosts: list[Host], options: argparse.Namespace) -> None:
    draw, apps = random.Random(options.seed), [app for app in APPS if app in options.apps]
    with Site(hosts[:3]) as site:
        for app in apps:
            deploy(site, app, KINDS[app])
        heading("The holder is", "Times", "Writes", "Reads", "Changes of the process", "Seconds to the first write")
        for fault in ("suspended", "cut off"):
            loads = [Clients(site, app, pause_s=PAUSE_S, timeout_s=TIMEOUT_S) for app in apps * options.rounds]
            outages, changes = [], 0
            for load in loads:
                outages.append(disturb(site, load, fault, None))
                disturb(site, load, fault, draw.uniform(*BRIEF_S))
                changes += len({answer.process for answer in load.answers}) - 1
            writes, answers = sum(len(load.writes()) for load in loads), sum(len(load.answers) for load in loads)
            row(fault, 2 * len(loads), writes, answers - writes, changes, median_and_worst(outages))
    print("\nNo write was lost, no number was given twice, and no answer was stale or came from a replaced process.")
