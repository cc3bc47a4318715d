"""All nodes restart, one after the other, as docs/guides/upgrade.md says."""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from bench.apps.secondaries.apps import KINDS, deploy
from bench.apps.secondaries.clients import Clients
from bench.apps.secondaries.losses import until_it_writes
from bench.apps.secondaries.machines import PATIENCE_S, Site
from bench.apps.secondaries.report import heading, insist, note, row
from bench.jobs.datasets.network import Host
from bench.support.online_load import ROOT

APPS = ("wal", "declared-files", "postgres")
"""They declare their paths, as an upgrade from 0.8.0 needs."""
PAUSE_S = 0.1
UNREADY_S = 1.0
"""So long before its stop, a node gets no new request."""


def restart_all(site: Site) -> None:
    for name in site.names():
        note(f"restarting {name}")
        site.withdraw(name)
        time.sleep(UNREADY_S)
        site.stop(name)
        site.boot(name, ROOT)
        site.command("status", "--check", "--wait", str(PATIENCE_S), where=name)


def upgrade(site: Site) -> None:
    restart_all(site)
    site.release = ROOT
    site.command("upgrade")
    for app in site.roles():  # only a new process can get a secondary
        site.command("restart", app)


def under_load(site: Site, apps: Sequence[str], title: str, action: Callable[[Site], None]) -> None:
    with ExitStack() as stack:
        loads = [stack.enter_context(Clients(site, app, pause_s=PAUSE_S).running(2, 1)) for app in apps]
        began_s = time.monotonic()
        action(site)
        site.until_paired(apps)
        for load in loads:
            until_it_writes(load, time.monotonic())
    for load in loads:
        requests = f"{len(load.failures)} of {len(load.failures) + len(load.answers):,}"
        row(title, load.app, requests, f"{load.longest_wait_s():.1f}", f"{time.monotonic() - began_s:.0f}")
        for failure in load.failures[:3]:
            note(failure)
    insist(fault for load in loads for fault in load.faults())


def run(hosts: list[Host], options: argparse.Namespace) -> None:
    apps = [app for app in APPS if app in options.apps]
    with Site(hosts[:3], options.upgrade_from or ROOT) as site:
        for app in apps:
            deploy(site, app, KINDS[app])
        heading("All nodes are", "App", "Failed requests", "Longest wait, s", "Seconds in all")
        if options.upgrade_from:
            under_load(site, apps, "upgraded", upgrade)
        site.until_paired(apps)
        for _ in range(options.rounds):
            under_load(site, apps, "restarted", restart_all)
