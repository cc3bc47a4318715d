"""Counting matches in ten logs of 60 MB on ten nodes, beside `rg` on the same files.

    python -m bench cluster log_search [--port 7400] [--without-rg] [--mb 60]

The limit is 1.5 times the time of `rg`, plus 40 ms. "client" is a connected Python client;
"command" is `idunno grep -c` with the start of its interpreter.

It also measures how long a line takes to reach its two copies.
"""

import argparse
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import idunno
from idunno.node.admin.up_and_down import down, up

NODES = 10
RG = shutil.which("rg")
PATTERNS = {
    "rare text": "checksum mismatch",
    "1 % text": " ERROR ",
    "20 % text": " WARN ",
    "1 % expression": " 50[0-9] [0-9]{4,}ms",
    "20 % expression": r"10\.[0-9]+\.[0-9]+\.[0-9]+ (PUT|DELETE) ",
    "no text in it": r"[a-z]+[0-9]{3}@[a-z]+\.(com|org)",
}


def megabyte(rng):
    """Lines like those of a web server."""
    lines = []
    while len(lines) < 8_000:
        level = rng.choices(["INFO ", "WARN ", "ERROR"], [79, 20, 1])[0]
        method = rng.choices(["GET", "PUT", "DELETE"], [8, 1, 1])[0]
        status, ms = (503, rng.randrange(1000, 9000)) if rng.random() < 0.01 else (200, rng.randrange(1000))
        user = f" user=alice{rng.randrange(100, 999)}@example.org" if rng.random() < 0.01 else ""
        lines.append(
            f"2026-09-21T10:00:00.{rng.randrange(1000):03d}Z {level} 10.1.{rng.randrange(256)}.{rng.randrange(256)} "
            f"{method} /api/items/{rng.randrange(10**5)} {status} {ms}ms req={rng.getrandbits(64):016x} "
            f"request was completed{user}\n"
        )
    return "".join(lines).encode()


def timed(runs, work, *arguments, **options):
    times = []
    for _ in range(runs):
        began = time.perf_counter()
        result = work(*arguments, **options)
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1000, result


def copy_delay_ms(cluster, directory, number):
    """A search of files makes the asked node log a line."""
    word = f"mark-{number}-"
    began = time.perf_counter()
    cluster.grep("x", files=word, nodes=["n1"], count_only=True)
    while sum(word in path.read_text() for path in directory.glob("n*/log-copies/*")) < 2:
        assert time.perf_counter() - began < 10
        time.sleep(0.01)
    return (time.perf_counter() - began) * 1000


def measure(directory, mb, runs):
    rng = random.Random(1)
    blocks = [megabyte(rng) for _ in range(8)]
    logs = [directory / f"n{number + 1}" / "logs" / "web.jsonl" for number in range(NODES)]
    for log in logs:
        with log.open("wb") as file:
            while file.tell() < mb * 10**6:
                file.write(rng.choice(blocks))
            file.write(b"checksum mismatch\n")
            file.flush()
            os.fsync(file.fileno())
    run = {"capture_output": True, "check": True}
    with idunno.connect(directory) as cluster:
        print(f"{'pattern':<16} {'matches':>8} {'rg':>6} {'limit':>6} {'client':>7} {'command':>8}  (median ms)")
        for name, pattern in PATTERNS.items():
            rg_ms, done = timed(
                5, subprocess.run, [RG, "--no-config", "-c", "--no-filename", "-e", pattern, *logs], **run
            )
            client_ms, found = timed(runs, cluster.grep, pattern, count_only=True)
            command = [sys.executable, "-m", "idunno", "grep", "-c", "--cluster", directory, "--", pattern]
            command_ms, _ = timed(runs, subprocess.run, command, **run)
            count = sum(found.counts.values())
            assert count == sum(map(int, done.stdout.split())), found
            print(f"{name:<16} {count:>8} {rg_ms:>6.0f} {1.5 * rg_ms + 40:>6.0f} {client_ms:>7.0f} {command_ms:>8.0f}")
        delays = [copy_delay_ms(cluster, directory, number) for number in range(10)]
        print(f"a line is in two copies after {statistics.median(delays):.0f} ms, at most {max(delays):.0f}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, default=7400)
    parser.add_argument("--mb", type=int, default=60)
    parser.add_argument("--without-rg", action="store_true", help="the nodes do not find it")
    options = parser.parse_args()
    if options.without_rg:
        os.environ["PATH"] = os.devnull
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder) / "cluster"
        up(directory, NODES, options.port, options.port + NODES)
        try:
            measure(directory, options.mb, 1 if options.without_rg else 5)
        finally:
            down(directory)


if __name__ == "__main__":
    main()
