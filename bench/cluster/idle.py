"""What an idle cluster costs: start-up time, and resident memory and CPU share of each node.

    python -m bench cluster idle [NODES=5 [SECONDS=60]]

The CPU share is that of the node, its gateway and its spare model process together.
"""

from __future__ import annotations

import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from bench.support.online_load import family
from idunno.node.admin.up_and_down import down, existing_nodes, up
from idunno.node.directory.identity import running_pid

PORT = 27_400


def cpu_s(pid: int) -> float:
    """Of the process and those below it."""
    threads = (thread for one in family(pid) for thread in Path(f"/proc/{one}/task").glob("*/schedstat"))
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def resident_mb(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) / 1024 for line in lines if line.startswith("VmRSS:"))


def main() -> None:
    nodes = int(sys.argv[1]) if len(sys.argv) > 1 else 5
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 60.0
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as name:
        directory = Path(name) / "cluster"
        began = up(directory, nodes, PORT, PORT + nodes)
        try:
            print(f"{nodes} nodes ready in {began['seconds']:.1f} s (bound: 10 s)")
            for at in range(nodes):  # a gateway starts with its first request
                urllib.request.urlopen(f"http://127.0.0.1:{PORT + nodes + at}/healthz").close()
            time.sleep(15)  # what starting up left to do is not idleness
            pids = {node.name: running_pid(node) or 0 for node in existing_nodes(directory)}
            before = {node: cpu_s(pid) for node, pid in pids.items()}
            start = time.monotonic()
            time.sleep(seconds)
            passed = time.monotonic() - start
            print("node  role        resident MB (bound: 90)   % of a core (bound: 1)")
            for node, pid in pids.items():
                role = "scheduler" if node == began["scheduler"] else "worker"
                share = (cpu_s(pid) - before[node]) / passed
                print(f"{node:<5} {role:<11} {resident_mb(pid):>10.1f} {share:>24.2%}")
        finally:
            down(directory)


if __name__ == "__main__":
    main()
