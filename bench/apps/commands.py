"""What `idunno exec` costs: its start against Podman's, and the memory for a gigabyte each way.

    python -m bench apps commands [--rounds 20] [--megabytes 1000] [--silent-s 0] [--port N]

The client has a login, and so uses TLS. The cluster has three nodes. The peer of
`exec NAME -- true` is `idunno status` followed by `podman exec` in the same image; they alternate.
The reader of the output takes at most 20 MB/s, after a pause that is longer than any timeout of a
connection. Growth is the largest of any process of the client or the nodes, sampled 20 times a
second. `--silent-s 1200` adds a command that prints nothing for so long. It takes 3 minutes.
"""

from __future__ import annotations

import argparse
import hashlib
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from typing import Any

from bench.apps.containers import own_engine
from bench.support.online_load import HttpCluster
from tests.containers.engine import Engine, busybox_image, program

IMAGE = "localhost/commands"
MB = 10**6
PAUSE_S, READ_BYTES_PER_S, SAMPLE_S = 40, 20 * MB, 0.05
Command = subprocess.Popen[bytes]


class Laptop:
    """The client of the deployment `api`."""

    def __init__(self, cluster: HttpCluster) -> None:
        self._cluster, address = cluster, f"127.0.0.1:{cluster.port}"
        token = cluster.json("token", "new", "--role", "admin")["token"]
        cluster.command("login", address, "--token", token, "--name", "laptop")
        self._variables = cluster.environment(address)

    def start(self, *words: str, **streams: Any) -> Command:
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL} | streams
        return subprocess.Popen([sys.executable, "-m", "idunno", *words], env=self._variables, **streams)

    def transfer(self, script: str, work: Callable[[Command], bool]) -> str:
        """The table's cells for this work, which returns whether the hashes are equal."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self.start("exec", "api", "--", "sh", "-c", f"echo; read go; {script}", **pipes) as command:
            command.stdout.readline()
            nodes = [pid for name in self._cluster.names() for pid in self._cluster.processes(name)]
            before = resident_bytes([command.pid, *nodes])
            command.stdin.write(b"\n")
            command.stdin.flush()
            with ThreadPoolExecutor(1) as thread:
                began, growth, is_equal = time.monotonic(), 0, thread.submit(work, command)
                while wait([is_equal], SAMPLE_S).not_done:
                    growth = max(growth, *(size - before[pid] for pid, size in resident_bytes(list(before)).items()))
            return (
                f"{'equal' if is_equal.result() else 'DIFFERENT'} | {time.monotonic() - began:.1f} | {growth / MB:.1f}"
            )


def resident_bytes(pids: list[int]) -> dict[int, int]:
    sizes = {}
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            sizes[pid] = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096
    return sizes


def send(command: Command, megabytes: int) -> bool:
    digest, numbers = hashlib.sha256(), random.Random(1)
    for _ in range(megabytes):
        digest.update(data := numbers.randbytes(MB))
        command.stdin.write(data)
    command.stdin.close()
    return command.stdout.read().startswith(digest.hexdigest().encode())


def read_slowly(command: Command) -> bool:
    digest = hashlib.sha256()
    time.sleep(PAUSE_S)
    while data := command.stdout.read(MB):
        digest.update(data)
        time.sleep(len(data) / READ_BYTES_PER_S)
    return command.stderr.read().startswith(digest.hexdigest().encode())


def seconds_of(start: Callable[[], Command]) -> float:
    began = time.monotonic()
    if start().wait():
        raise SystemExit("a command has failed")
    return time.monotonic() - began


def compare_starts(laptop: Laptop, engine: Engine, rounds: int) -> None:
    engine.podman("run", "--detach", "--name=peer", "--network=none", "--pull=never", IMAGE)
    starts = (
        lambda: laptop.start("exec", "api", "--", "true"),
        lambda: laptop.start("status"),
        lambda: subprocess.Popen([program("podman"), "exec", "peer", "true"]),
    )
    _, *rows = [[seconds_of(start) for start in starts] for _ in range(1 + rounds)]
    medians = (f"{statistics.median(column):.3f}" for column in zip(*rows, strict=True))
    ratio = statistics.median(ours / (status + podman) for ours, status, podman in rows)
    print("medians, s: exec {}, status {}, podman exec {}".format(*medians) + f"; ratio {ratio:.2f} (target: 1.3)\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("--rounds", 20), ("--megabytes", 1000), ("--silent-s", 0), ("--port", 28400)):
        parser.add_argument(name, type=int, default=default)
    options = parser.parse_args()
    cluster, dockerfile = HttpCluster(3, options.port), f'FROM {busybox_image()}\nCMD ["httpd", "-f", "-p", "8080"]\n'
    with own_engine() as engine, cluster:
        cluster.command("deploy", "api", f"image:{engine.build(IMAGE, dockerfile)}", "--port", "8080")
        laptop, size = Laptop(cluster), options.megabytes
        compare_starts(laptop, engine, options.rounds)
        print(f"| {size:,} MB | Hashes | s | Largest growth, MB |\n| --- | --- | --- | --- |")
        print(f"| to standard input | {laptop.transfer('sha256sum', lambda command: send(command, size))} |")
        printing = f"mkfifo /tmp/copy; sha256sum /tmp/copy >&2 & head -c {size * MB} /dev/urandom | tee /tmp/copy; wait"
        print(f"| to a slow reader | {laptop.transfer(printing, read_slowly)} |")
        if options.silent_s:
            status = laptop.start("exec", "api", "--", "sh", "-c", f"sleep {options.silent_s}; exit 23").wait()
            print(f"\na command that is silent for {options.silent_s} s, and exits with 23: status {status}")


if __name__ == "__main__":
    main()
