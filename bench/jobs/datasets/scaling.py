"""Many workers against one: a long run behind limited links, and a short, cold one."""

from __future__ import annotations

import contextlib
import io
import json
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd

import idunno
from bench.jobs.datasets import inputs, runs
from bench.jobs.datasets.network import Host, add_bridge
from bench.support.tables_data import NUMBERS
from idunno.node.admin.background import spawn
from idunno.node.admin.init_and_join import make_cluster
from idunno.node.admin.readiness import until_ready
from idunno.node.directory.config import NodeConfig
from idunno.node.run import run_async
from tests.connectors import seaweed

BUCKET = f"s3://{seaweed.BUCKET}/"
FAST_MBIT = 1000
ROW_S = 0.001
ROW_BITS = 8 * 8 * (len(NUMBERS) + 1)


@contextlib.contextmanager
def s3_on(host: Host, folder: Path):
    """Yields a client, and points this process's environment at the server."""
    with contextlib.ExitStack() as stack:
        with host.inside():
            server = seaweed.Seaweed(folder)
            server.command.append("-s3.ip.bind=0.0.0.0")
            stack.enter_context(server)
        for name in list(filter(seaweed.is_foreign, os.environ)):
            del os.environ[name]
        os.environ.update(seaweed.environment(server.endpoint))
        os.environ["AWS_ENDPOINT_URL"] = server.endpoint = f"http://{host.ip}:{server.port}"
        yield server.store()


@contextlib.contextmanager
def cluster_on(hosts: list[Host]) -> Iterator[tuple[idunno.Cluster, str]]:
    """All nodes but the scheduler work. Yields a client, and an address with a login."""
    configs = [
        NodeConfig(name=f"n{number}", listen=f"{host.ip}:7400", cores=1, scheduler_works="never", warm_runner=False)
        for number, host in enumerate(hosts, 1)
    ]
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as folder, contextlib.ExitStack() as stack:
        nodes, processes = [Path(folder, config.name) for config in configs], {}
        make_cluster(nodes, configs)
        for host, node in zip(hosts, nodes, strict=True):
            with host.inside():
                processes[node] = stack.enter_context(spawn(node, attended=True))
        for process in processes.values():
            stack.callback(process.terminate)
        _, scheduler, _, _ = run_async(until_ready(nodes, processes))
        os.environ["IDUNNO_HOME"] = f"{folder}/home"
        _, token = runs.timed(runs.IDUNNO, "token", "new", "--role", "user", "--json", "--cluster", nodes[0])
        runs.timed(runs.IDUNNO, "login", configs[0].listen, "--token", json.loads(token)["token"], "--name", "bench")
        with idunno.connect(f"{folder}/{scheduler}", timeout_s=120.0) as cluster:  # a Unix socket, on no link
            cluster.add_location(BUCKET, write=f"{BUCKET}out/", users=["bench"])
            yield cluster, configs[0].listen


def upload(store, folder: str, rows: int, files: int) -> pd.Series:
    """Write files that do not compress. Returns the expected output."""
    table = pd.DataFrame(np.random.default_rng(0).random((rows, len(NUMBERS))), columns=NUMBERS).reset_index(names="id")
    size = 0
    for number in range(files):
        content = table[number::files].to_parquet(index=False, use_dictionary=False)
        store.put(f"{folder}/{number:04}.parquet", content)
        size += len(content)
    print(f"limited by the {folder}: {rows:,} rows in {files} files, {size / 1e6:.0f} MB")
    return table["f0"] * 2


def check(store, folder: str, expected: pd.Series) -> None:
    names = [entry["path"] for entry in store.list(folder).collect() if entry["path"].endswith(".parquet")]
    table = pd.concat(pd.read_parquet(io.BytesIO(store.get(name).bytes())) for name in names)
    np.testing.assert_array_equal(table.sort_values("id")["y"], expected)


def scale(data: Path, lake: Path, limits=("model", "links"), workers=8, seconds=300, files=200, mbit=16) -> None:
    """Many workers against one, from S3 to S3.

    The input takes one worker about SECONDS. Either the model sleeps 1 ms for each row and the
    links have 1 Gbit/s, or it does not sleep and they have MBIT. The store's link has no limit.
    The timed runs meet started processes, since here all nodes start theirs on the same two cores.
    """
    add_bridge()
    client, hosts = Host(100), [Host(number + 1) for number in range(workers + 1)]
    cases = {"model": (ROW_S, FAST_MBIT, 1 / ROW_S), "links": (0, mbit, mbit * 1e6 / ROW_BITS)}
    with s3_on(Host(101), lake) as store:
        for limit in limits:
            row_s, link_mbit, rate = cases[limit]
            expected, times = upload(store, limit, int(seconds * rate), files), []
            for host in (client, *hosts):
                host.limit(link_mbit)
            for count in (1, workers):
                output = f"out/{limit}-{count}/"
                with cluster_on(hosts[: count + 1]) as (cluster, address):
                    cluster.deploy("sleeper", inputs.sleeper(lake, row_s))
                    words = ("sleeper", f"{BUCKET}{limit}/", "--keep", "id", "--output", BUCKET + output)
                    first = f"{BUCKET}{limit}/" + ("0000.parquet" if count == 1 else "")
                    cold = ("sleeper", first, "--keep", "id", "--output", f"{BUCKET}out/cold-{limit}-{count}/")
                    runs.infer("  warm-up" if count == 1 else f"  {count} working, cold", cluster, address, *cold)
                    before = {host: host.traffic() for host in (client, *hosts[: count + 1])}
                    with client.inside():
                        times.append(runs.infer(f"  {count} working", cluster, address, *words))
                    moved = [(host.traffic() - start) / 1e6 for host, start in before.items()]
                print(f"    MB through the links: client {moved[0]:.3f}, nodes", *(f"{mb:.1f}" for mb in moved[1:]))
                check(store, output, expected)
            print(f"  speed-up: {times[0] / times[1]:.2f}")


def cold(data: Path, lake: Path, workers=6, rows=6000, files=12, suffix="parquet", pause=5.0, one_s=0.0) -> None:
    """The first run of a new cluster, against one worker. The model sleeps 10 ms for each row.

    The run starts PAUSE seconds after the deploy. With 0, it competes for the cores with the other
    workers' loads of the model. ONE_S replaces the run on one worker by its known seconds.
    """
    table = pd.DataFrame(np.random.default_rng(0).random((rows, len(NUMBERS))), columns=NUMBERS).reset_index(names="id")
    (lake / "in").mkdir()
    for number in range(files):
        getattr(table[number::files], f"to_{suffix}")(lake / "in" / f"{number:04}.{suffix}", index=False)

    def seconds(count: int) -> float:
        output = lake / f"out-{count}"
        with runs.lake_cluster(data, lake, nodes=workers + 1) as (cluster, directory):
            cluster.deploy("sleeper", inputs.sleeper(lake, 0.01), workers=count)
            time.sleep(pause)
            words = ("sleeper", runs.url(lake / "in"), "--keep", "id", "--output", runs.url(output))
            took_s = runs.infer(f"{count} working", cluster, directory, *words)
        runs.check_rows(output, rows)
        return took_s

    print(f"speed-up: {(one_s or seconds(1)) / seconds(workers):.2f}")
