"""1,000 requests a second while versions roll, and processes and nodes die.

    python -m bench faults online [--port N]

Two of three nodes hold the model, and all living nodes are asked. No request may fail.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Sequence

import uvloop

from bench.support.online_load import BODY, DIGITS, PATH, HttpCluster

PER_S = 1000
REQUEST = b"POST %b HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n%b" % (PATH.encode(), len(BODY), BODY)


class Load:
    """Requests leave on time, whether or not earlier ones are answered. None is sent again."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.seconds: list[float] = []
        self.outcomes: Counter[str] = Counter()
        self._idle: dict[str, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = {one: [] for one in addresses}

    async def around(self, fault: Callable[[], object], after_s: float) -> None:
        async def disturb() -> None:
            await asyncio.sleep(1.5)
            await asyncio.to_thread(fault)
            await asyncio.sleep(after_s)

        addresses, began, sent = list(self._idle), time.monotonic(), 0
        async with asyncio.TaskGroup() as tasks:
            disturbing = tasks.create_task(disturb())
            while not disturbing.done():
                while sent < (time.monotonic() - began) * PER_S:
                    tasks.create_task(self._ask(addresses[sent % len(addresses)]))
                    sent += 1
                await asyncio.sleep(0.002)
        for _, writer in (connection for idle in self._idle.values() for connection in idle):
            writer.close()

    async def _ask(self, address: str) -> None:
        began, idle = time.monotonic(), self._idle[address]
        try:
            reader, writer = idle.pop() if idle else await asyncio.open_connection(*address.split(":"))
            writer.write(REQUEST)
            head = await reader.readuntil(b"\r\n\r\n")
            answer = json.loads(await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0])))
        except (OSError, EOFError) as error:
            self.outcomes[f"failed: {error!r}"] += 1
            return
        idle.append((reader, writer))
        self.seconds.append(time.monotonic() - began)
        self.outcomes[f"failed: {answer['error']}" if "error" in answer else f"version {answer['model_version']}"] += 1


def measure(cluster: HttpCluster, what: str, fault: Callable[[], object], lost: str = "", after_s: float = 2) -> int:
    """Returns how many requests failed."""
    load = Load([cluster.address(name) for name in cluster.names() if name != lost])
    uvloop.run(load.around(fault, after_s=4 if lost else after_s))
    failed = sum(count for outcome, count in load.outcomes.items() if outcome.startswith("failed"))
    seconds = sorted(load.seconds)
    p99_ms, longest_ms = seconds[len(seconds) * 99 // 100] * 1000, seconds[-1] * 1000
    print(
        f"| {what} | {load.outcomes.total():,} | {failed} | {p99_ms:.0f} | {longest_ms:.0f} | {dict(load.outcomes)} |"
    )
    return failed


def send(processes: Sequence[int], number: int) -> None:
    for process in processes:
        os.kill(process, number)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=18100, help="the first of six")
    with HttpCluster(3, parser.parse_args().port) as cluster:

        def deploy() -> None:
            cluster.command("deploy", "digits", str(DIGITS), "--workers", "2", "--min-workers", "2")

        def worker() -> str:
            scheduler = cluster.json("status")["scheduler"]
            return next(name for name in cluster.json("models")[0]["workers"] if name != scheduler)

        deploy()
        print("| what happens | requests | failed | p99, ms | longest, ms | answers |", flush=True)
        failed = measure(cluster, "a version rolls", deploy)
        children = cluster.processes(worker(), "idunno.runner")
        failed += measure(cluster, "the model's process is killed", lambda: send(children, signal.SIGKILL))
        children = cluster.processes(worker(), "idunno.runner")
        try:
            failed += measure(cluster, "the model's process hangs", lambda: send(children, signal.SIGSTOP), after_s=4)
        finally:
            send(children, signal.SIGCONT)
        name = worker()
        processes = cluster.processes(name)
        try:
            failed += measure(cluster, "a worker falls silent", lambda: send(processes, signal.SIGSTOP), name)
        finally:
            cluster.kill(name)
        for what, choose, number in (
            ("a worker is killed", worker, signal.SIGKILL),
            ("a worker is stopped", worker, signal.SIGTERM),
            ("the scheduler is killed", lambda: cluster.json("status")["scheduler"], signal.SIGKILL),
        ):
            cluster.up()
            name = choose()
            failed += measure(cluster, what, lambda: send([cluster.pid(name)], number), name)  # noqa: B023
    raise SystemExit(1 if failed else 0)


if __name__ == "__main__":
    main()
