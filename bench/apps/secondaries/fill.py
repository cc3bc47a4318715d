"""A new secondary is filled while the app serves."""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench.apps.secondaries.apps import KINDS, deploy
from bench.apps.secondaries.clients import Clients, call
from bench.apps.secondaries.losses import TIMEOUT_S, until_it_writes
from bench.apps.secondaries.machines import HELPERS, Site
from bench.apps.secondaries.report import heading, insist, note, row
from bench.jobs.datasets.network import Host

APP, PAUSE_S = "files", 0.05
REQUESTS = 40
"""So many fill the volume, since each must end within the request timeout."""


@contextmanager
def lost(site: Site, name: str, *, silently: bool = False) -> Iterator[None]:
    site.lose(name, silently=silently)
    site.wipe(name)
    yield
    site.boot(name)


def replace_secondary(site: Site, fault: Callable[[str], AbstractContextManager[None]]) -> tuple[Clients, float]:
    """Returns the clients at the holder, and the seconds until another node is the secondary."""
    holder, secondary = site.until_paired([APP])[APP]
    note(f"the holder is {holder}, the secondary {secondary}, and the scheduler {site.scheduler()}")
    load = Clients(site, APP, pause_s=PAUSE_S)
    site.withdraw(secondary)
    with ExitStack() as until_the_end, load.running(2, 1, node=holder):
        until_it_writes(load, 0)
        began_s = time.monotonic()
        until_the_end.enter_context(fault(secondary))
        site.until_paired([APP])
        took_s = time.monotonic() - began_s
        until_it_writes(load, time.monotonic())
    if secondary not in site.living():
        site.boot(secondary)  # a full disk may end a node
    site.admit(secondary)
    site.until_healthy()
    insist(load.faults())
    for failure in load.failures[:3]:
        note(failure)
    return load, took_s


def peak_mb(site: Site, helper: str) -> str:
    statuses = [Path(f"/proc/{process}/status").read_text() for process in site.processes(HELPERS[helper])]
    return f"{max(int(status.split('VmHWM:')[1].split()[0]) for status in statuses) * 1024 / 1e6:.0f}"


def lose_holder(site: Site) -> float:
    """Returns the seconds until the first write. Deleting the lost files takes a while, so the
    client runs meanwhile."""
    holder = site.roles()[APP].holder
    with Clients(site, APP, pause_s=PAUSE_S, timeout_s=TIMEOUT_S).running(1) as load:
        site.lose(holder, silently=False)
        lost_s = time.monotonic()
        site.wipe(holder)
        outage_s = until_it_writes(load, lost_s)
    site.boot(holder)
    return outage_s


def fill(site: Site, files: int, size: int) -> None:
    deploy(site, APP, KINDS[APP])
    folders = [f"part{number}" for number in range(REQUESTS)]
    for folder in folders:
        call(site, APP, f"do/grow?folder={folder}&files={files // REQUESTS}&size={size}")
    digests = [call(site, APP, f"do/digest?folder={folder}") for folder in folders]
    load, took_s = replace_secondary(site, partial(lost, site))
    memory = "; ".join(peak_mb(site, helper) for helper in ("sender", "receiver"))
    outage_s = lose_holder(site)  # only a promotion shows what the new secondary has
    is_equal = digests == [call(site, APP, f"do/digest?folder={folder}") for folder in folders]
    insist(load.faults() + ["the promoted files differ"] * (not is_equal))
    requests = f"{len(load.failures)} of {len(load.failures) + len(load.answers):,}"
    times = f"{load.longest_wait_s():.2f}", f"{took_s:.0f}", memory, f"{outage_s:.1f}"
    row(f"{files:,} files of {size:,} bytes", requests, *times)
    site.until_healthy()
    site.command("undeploy", APP, "--yes", "--delete-volume")


def run(hosts: list[Host], options: argparse.Namespace) -> None:
    share = 10 if options.quick else 1
    with Site(hosts[:3]) as site:
        memory, promotion = "Peak MB: sender; receiver", "Seconds to a write after the holder's loss"
        heading("Volume", "Failed requests", "Longest wait, s", "Seconds to fill", memory, promotion)
        fill(site, REQUESTS, 50_000_000 // share)
        fill(site, 100_000 // share, 200)


def run_delays(hosts: list[Host], options: argparse.Namespace) -> None:
    with Site(hosts[:3], in_memory=True) as site:
        deploy(site, APP, KINDS[APP])
        faults = {
            "suspended": site.suspended,
            "killed": partial(lost, site),
            "lost silently": partial(lost, site, silently=True),
            "full": site.full,
        }
        heading("The secondary is", "Failed requests", "Longest wait, s (target: 3)", "Seconds until it is replaced")
        for title, fault in faults.items():
            loads, times = zip(*(replace_secondary(site, fault) for _ in range(options.rounds)), strict=True)
            waits = "; ".join(f"{load.longest_wait_s():.2f}" for load in loads)
            row(title, sum(len(load.failures) for load in loads), waits, "; ".join(f"{one:.1f}" for one in times))
