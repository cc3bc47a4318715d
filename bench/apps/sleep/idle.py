"""The processes and the CPU time of a node whose apps all sleep, against the same node without any.

Of every ten apps, one is a container and one has a volume. So has every second container. Each has
served a request, which writes to its volume. The node's processes are all below it, and any other
that names its directory, as a conmon would that was left behind. Whatever the empty node did not
have counts as a process of the apps, also a spare. At the end, each app must wake.
"""

from __future__ import annotations

import os
import re
import statistics
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import idunno
from bench.apps.containers import own_engine
from bench.apps.sleep.sleepers import app_folder, ignore, request, succeeded, until_all_sleep
from bench.apps.watcher import cpu_s
from bench.support.online_load import HttpCluster, family
from idunno.worker.volumes.held import FIRST_COPY_S
from tests.containers.engine import web_image, write_files

TARGET_RATIO = 2.0
SETTLING_S = 15
APP = """
import os

def respond():
    if {has_volume}:
        os.makedirs("data", exist_ok=True)
        with open("data/visits", "a") as file:
            file.write("x")
    return "{name}"
"""
DOCKERFILE = "FROM {base}\nWORKDIR /app\nCOPY main.py .\nCMD exec uvicorn main:app --port $PORT\n"


def command_of(process: int) -> str:
    with suppress(OSError):  # it has just ended
        return Path(f"/proc/{process}/cmdline").read_text().replace("\0", " ")
    return ""


def processes_of(cluster: HttpCluster) -> set[int]:
    everyone = (int(folder.name) for folder in Path("/proc").glob("[0-9]*"))
    strays = (one for one in everyone if str(cluster.directory) in command_of(one))
    return {*family(cluster.pid("n1")), *strays}


def kind_of(process: int) -> str:
    """Its module, or else its program."""
    command = command_of(process)
    module = re.search(r"\bidunno(\.\w+)+", command)
    return module[0] if module else command.partition(" ")[0]


def cpu_with_children_s(process: int) -> float:
    """With the children that have ended, which the scheduler's statistics no longer show."""
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return cpu_s(process) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def print_rest(cluster: HttpCluster, title: str, seconds: float) -> tuple[Counter[str], float]:
    """Returns the kinds of the node's processes, and the percent of a core that they take."""
    time.sleep(SETTLING_S)
    before = {one: cpu_with_children_s(one) for one in processes_of(cluster)}
    time.sleep(seconds)
    percents = {one: (cpu_with_children_s(one) - before.get(one, 0)) / seconds * 100 for one in processes_of(cluster)}
    print(f"{title}: {sum(percents.values()):.2f} % of a core, in {len(percents)} processes")
    for process, percent in sorted(percents.items()):
        print(f"  {percent:.2f} % {kind_of(process)}", flush=True)
    return Counter(map(kind_of, percents)), sum(percents.values())


def deploy(cluster: HttpCluster, client: idunno.Cluster, number: int) -> str:
    """Returns its name."""
    name, is_container, has_volume = f"app{number}", number % 10 == 0, number % 10 == 1 or number % 20 == 0
    folder = app_folder(cluster, name, APP.format(name=name, has_volume=has_volume))
    volume = ["--volume", "/app/data" if is_container else "data"] if has_volume else []
    cluster.look("config", name, "--sleep-after", "2s", *volume)
    if is_container:
        write_files(folder, {"Dockerfile": DOCKERFILE.format(base=web_image())})
        client.deploy(name, folder, container=True, told=ignore)
    else:
        client.deploy(name, folder, web="main:app", told=ignore)
    return name


def measure(apps: int, seconds: float, port: int) -> bool:
    with own_engine(), HttpCluster(1, port) as cluster:
        address = cluster.address("n1")
        succeeded(request(address, "/healthz"))  # a gateway starts with its first request
        own_kinds, own_percent = print_rest(cluster, "without apps", seconds)
        with idunno.connect(str(cluster.directory)) as client:
            paths = []
            for number in range(apps):
                paths.append(f"/web/{deploy(cluster, client, number)}/")
                succeeded(request(address, paths[-1]))
            until_all_sleep(client)
        time.sleep(FIRST_COPY_S)  # until each volume has its copy, which is work
        kinds, percent = print_rest(cluster, f"with {apps} sleeping apps", seconds)
        wakes_s = [succeeded(request(address, path)).seconds for path in paths]
    added, ratio = kinds - own_kinds, percent / own_percent
    print(f"wakes, one after the other: median {statistics.median(wakes_s):.2f} s, at most {max(wakes_s):.2f} s")
    print(f"processes of the apps: {added.total()} (target: 0)", *added)
    print(f"CPU time against the empty node: {ratio:.2f} (target: {TARGET_RATIO})")
    return not added and ratio <= TARGET_RATIO
