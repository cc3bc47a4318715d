"""100 requests at once, through three nodes, to a sleeping app that loads slowly.

The app is stateless, and all three nodes hold it. It prints a line when a load begins, and the
lines in its log are counted some seconds after the last response. So a load counts even if it
serves nothing, or begins because of the crowd. Every second request is a POST, which nobody may
repeat.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import idunno
from bench.apps.sleep.sleepers import Outcome, app_folder, print_failures, request, until_all_sleep
from bench.support.online_load import HttpCluster

NODES = 3
REQUESTS = 100
AFTERMATH_S = 10
MARK = "a load begins"
APP = """
import os, time

print("{mark}", flush=True)
time.sleep({load_s})

def respond():
    return str(os.getpid())
"""


def count_loads(cluster: HttpCluster) -> int:
    return cluster.command("logs", "--model", "slow").count(MARK)


def send_crowd(cluster: HttpCluster) -> list[Outcome]:
    def send(number: int) -> Outcome:
        return request(cluster.address(f"n{number % NODES + 1}"), "/web/slow/", "POST" if number % 2 else "GET")

    with ThreadPoolExecutor(REQUESTS) as threads:
        return list(threads.map(send, range(REQUESTS)))


def measure(load_seconds: float, port: int) -> bool:
    with HttpCluster(NODES, port) as cluster, idunno.connect(str(cluster.directory)) as client:
        folder = app_folder(cluster, "slow", APP.format(mark=MARK, load_s=load_seconds))
        cluster.command("config", "slow", "--sleep-after", "5s")
        cluster.command("deploy", "slow", str(folder), "--web", "main:app", "--workers", str(NODES), timeout_s=600)
        until_all_sleep(client)
        holders, earlier_loads = len(client.model("slow").workers), count_loads(cluster)
        outcomes = send_crowd(cluster)
        time.sleep(AFTERMATH_S)
        loads = count_loads(cluster) - earlier_loads
    times_s, processes = [one.seconds for one in outcomes], {one.body for one in outcomes if not one.failure}
    print(f"responses after {min(times_s):.1f} to {max(times_s):.1f} s; processes that gave them: {len(processes)}")
    print(f"loads on its {holders} holders: {loads} (target: 1)")
    failures = print_failures(outcomes)
    return loads == 1 and not failures
