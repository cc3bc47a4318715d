"""How fast the gateway answers, each metric beside its limit or its peer in the same minute.

    python -m bench online gateway [ROW ...] [--mosec PYTHON] [--connections 1 16 64] [--rounds 7]
        [--port N]

digits      one image of 64 values a request, beside mosec. PYTHON is that of an environment with
            `mosec onnxruntime numpy msgspec`; without it only idunno is measured
elsewhere   the same at a node without the model, beside the node that has it
job         the same while a job keeps the model busy, beside without one
large       the same while another client sends megabytes of JSON, beside without it
heartbeats  how late the node's timers are under full load
images      a convolutional net in two processes, beside onnxruntime alone. On two cores, the
            gateway and wrk take about a tenth of the time, which the peer does not pay
"""

from __future__ import annotations

import argparse
import contextlib
import json
import multiprocessing
import os
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

from bench.support.online_load import DIGITS, PATH, ROOT, HttpCluster, Target, in_turn, median
from bench.support.online_net import SHAPE, save_net
from tests.support.loops import percentile_ms

JOB_ROWS = 1_000_000


def digits_at(cluster: HttpCluster, name: str) -> Target:
    return Target(f"http://{cluster.address(name)}{PATH}", cluster.pid(name))


@contextlib.contextmanager
def mosec(python: str, port: int) -> Iterator[Target]:
    command = [python, str(ROOT / "bench/peers/digits_mosec.py"), "--port", str(port), "--address", "127.0.0.1"]
    with subprocess.Popen([*command, "--log-level", "error"], env=os.environ | {"DIGITS": str(DIGITS)}) as process:
        try:
            yield Target(f"http://127.0.0.1:{port}{PATH}", process.pid)
        finally:
            process.terminate()


def digits(options: argparse.Namespace) -> None:
    with HttpCluster(1, options.port) as cluster, contextlib.ExitStack() as stack:
        cluster.command("deploy", "digits", str(DIGITS))
        targets = {"idunno": digits_at(cluster, "n1")}
        if options.mosec:
            targets["mosec"] = stack.enter_context(mosec(options.mosec, options.port + 2))
        print("| server | connections | requests/s | p99, ms | CPU a request, us | x the last server |")
        for connections in options.connections:
            found = in_turn(list(targets.values()), connections, options.rounds)
            for name, bursts in zip(targets, found, strict=True):
                ratio = statistics.median(a.per_s / b.per_s for a, b in zip(bursts, found[-1], strict=True))
                per_s, _, p99_ms, spent_us = median(bursts)
                print(f"| {name} | {connections} | {per_s:,.0f} | {p99_ms:.2f} | {spent_us:.0f} | {ratio:.1f} |")


def elsewhere(options: argparse.Namespace) -> None:
    with HttpCluster(2, options.port) as cluster:
        cluster.command("deploy", "digits", str(DIGITS), "--workers", "1", "--max-workers", "1")
        (holder,) = cluster.json("models")[0]["workers"]
        (other,) = set(cluster.names()) - {holder}
        targets = [digits_at(cluster, holder), digits_at(cluster, other)]
        targets[1].burst(1)  # the gateways make their link
        for connections in (1, 64):
            here, there = map(median, in_turn(targets, connections, options.rounds))
            print(
                f"{connections} connections: median {here.median_ms:.2f} ms at the model's node, {there.median_ms:.2f} "
                f"ms at another; {here.per_s:,.0f} and {there.per_s:,.0f} requests/s"
            )


def job(options: argparse.Namespace) -> None:
    with HttpCluster(1, options.port) as cluster:
        cluster.command("deploy", "digits", str(DIGITS))
        rows = cluster.directory / "rows.npy"
        np.save(rows, np.random.default_rng(0).integers(0, 17, (JOB_ROWS, 1, 8, 8), np.uint8))
        cluster.command("put", str(rows), "rows.npy")
        target = digits_at(cluster, "n1")
        before = {count: median(*in_turn([target], count, 3)) for count in (1, 16)}
        for _ in range(6):
            cluster.command("infer", "digits", "sdfs:rows.npy", "--no-wait")
        for count, without in before.items():
            done, began = sum(one["done"] for one in cluster.json("jobs")), time.monotonic()
            beside = median(*in_turn([target], count, 3))
            jobs = cluster.json("jobs")
            assert any(one["done"] < JOB_ROWS for one in jobs), "the jobs ended too soon"
            per_s = (sum(one["done"] for one in jobs) - done) / (time.monotonic() - began)
            print(
                f"{count} connections: p99 {without.p99_ms:.1f} ms without a job, {beside.p99_ms:.1f} ms beside one "
                f"that does {per_s:,.0f} rows/s"
            )


def large(options: argparse.Namespace) -> None:
    values = np.random.default_rng(0).random(4096 * 64).tolist()
    tensor = {"name": "image", "shape": [4096, 1, 8, 8], "datatype": "FP32", "data": values}
    body = json.dumps({"inputs": [tensor], "outputs": [{"name": "label"}]}).encode()
    with HttpCluster(1, options.port) as cluster, ThreadPoolExecutor(1) as thread:
        cluster.command("deploy", "digits", str(DIGITS))
        small = digits_at(cluster, "n1")
        other = Target(small.url, cluster.pid("n1"), body)
        without, sending = small.burst(1, 3), thread.submit(other.burst, 1, 3)
        beside = small.burst(1, 3)
        print(
            f"p99 {without.p99_ms:.1f} ms alone, {beside.p99_ms:.1f} ms beside {sending.result().per_s:.0f} requests/s "
            f"of {len(body) / 1e6:.0f} MB"
        )


def heartbeats(options: argparse.Namespace) -> None:
    with HttpCluster(3, options.port) as cluster:
        cluster.command("deploy", "digits", str(DIGITS))
        name = cluster.json("status")["scheduler"]
        target, where = digits_at(cluster, name), str(cluster.directory / name)
        for connections in (64, 1000):
            before = cluster.json("status", where=where)
            burst = target.burst(connections, 2 * options.rounds)
            after = cluster.json("status", where=where)
            late = Counter(after["loop_late"]) - Counter(before["loop_late"])
            print(
                f"{connections} connections, {burst.per_s:,.0f} requests/s: half of {late.total()} timers within "
                f"{percentile_ms(late, 0.5):g} ms, all within {percentile_ms(late, 1):g} ms; "
                f"{after['term'] - before['term']} elections"
            )
        doubted = [member["name"] for member in cluster.json("members") if member["state"] != "active"]
        print(f"members that are not active: {len(doubted)}")


def _raw_per_s(model: Path, rows: int, seconds: int) -> float:
    import onnxruntime

    settings = onnxruntime.SessionOptions()
    settings.intra_op_num_threads = settings.inter_op_num_threads = 1
    session = onnxruntime.InferenceSession(model, settings)
    feed = {"x": np.random.default_rng(0).standard_normal((rows, *SHAPE), np.float32)}
    session.run(None, feed)
    began, done = time.perf_counter(), 0
    while time.perf_counter() < began + seconds:
        session.run(None, feed)
        done += rows
    return done / (time.perf_counter() - began)


def images(options: argparse.Namespace) -> None:
    tensor = np.random.default_rng(0).standard_normal(SHAPE, np.float32).tobytes()
    described = {"name": "x", "shape": [1, *SHAPE], "datatype": "FP32", "parameters": {"binary_data_size": len(tensor)}}
    head = json.dumps({"inputs": [described], "parameters": {"binary_data_output": True}}).encode()
    with multiprocessing.get_context("fork").Pool(2) as pool, HttpCluster(1, options.port) as cluster:
        model = save_net(cluster.directory / "net.onnx")
        cluster.command("deploy", "net", str(model))
        url = f"http://{cluster.address('n1')}/v2/models/net/infer"
        target = Target(url, cluster.pid("n1"), head + tensor, {"Inference-Header-Content-Length": str(len(head))})
        target.burst(16, 15)  # the scheduler sees the demand, and gives the model a second process
        rounds = [
            (target.burst(16, 2).per_s, sum(pool.starmap(_raw_per_s, [(model, 1, 2)] * 2)))
            for _ in range(options.rounds)
        ]
        ours, raw = map(statistics.median, zip(*rounds, strict=True))
        print(f"{ours:.0f} images/s, onnxruntime alone {raw:.0f}: {statistics.median(a / b for a, b in rounds):.2f}")


ROWS = {row.__name__: row for row in (digits, elsewhere, job, large, heartbeats, images)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help="default: all")
    parser.add_argument("--mosec", metavar="PYTHON", help="the interpreter of an environment with mosec")
    parser.add_argument("--connections", type=int, nargs="+", default=[1, 16, 64])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--port", type=int, default=18100, help="the first of six")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"no such row: {', '.join(unknown)}")
    for row in options.rows or ROWS:
        print(f"== {row}", flush=True)
        ROWS[row](options)


if __name__ == "__main__":
    main()
