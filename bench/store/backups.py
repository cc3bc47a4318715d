"""A backup of three nodes to SeaweedFS and a restore, beside bare puts and gets of as many objects.

    python -m bench store backups [MEGABYTES [SMALL_FILES]]

By default it takes one file of 1,000 MB, then 2,000 files of 20 kB. It needs `weed`. The commands'
times include their start. Unlike the bare transfers, a backup also reads the objects from the
nodes, and a restore syncs each to the disk.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import idunno
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.client.many_blocks import LARGE_AT_ONCE, SMALL_AT_ONCE
from tests.cluster.harness import Cluster
from tests.connectors import seaweed

# A child of this process would report this one's peak memory, if that is larger.
MEASURED = """
import atexit, sys
atexit.register(lambda: print(*(line for line in open("/proc/self/status") if "VmHWM" in line), file=sys.stderr))
from idunno.cli.main import main
main()
"""


def measure(what, cluster, *words):
    began = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-c", MEASURED, *words], env=cluster.environment(), capture_output=True, text=True, check=True
    )
    print(f"  {what}: {time.monotonic() - began:.1f} s, {int(done.stderr.split()[-2]) // 1000} MB")


async def bare(store, count, size, at_once):
    content = os.urandom(size)

    async def put(keys):
        for key in keys:
            await store.put_async(key, content, use_multipart=False)

    async def get(keys):
        for key in keys:
            await (await store.get_async(key)).bytes_async()

    for work in (put, get):
        began, keys = time.monotonic(), map(str, range(count))
        await asyncio.gather(*(work(keys) for _ in range(at_once)))
        print(f"  bare {work.__name__}: {time.monotonic() - began:.1f} s")


def main(megabytes=1000, small_files=2000):
    cases = [(1, megabytes * 10**6, LARGE_AT_ONCE), (small_files, 20_000, SMALL_AT_ONCE)]
    with tempfile.TemporaryDirectory() as top, seaweed.Seaweed(Path(top)) as server:
        for name in filter(seaweed.is_foreign, list(os.environ)):
            del os.environ[name]
        os.environ.update(seaweed.environment(server.endpoint))
        for files, size, at_once in cases:
            print(f"{files:,} files of {size:,} bytes")
            url, folder = f"s3://{seaweed.BUCKET}/{size}", Path(top, str(size))
            folder.mkdir()
            for number in range(files):
                (folder / str(number)).write_bytes(os.urandom(size))
            with Cluster(3) as cluster, idunno.connect(cluster.directory) as client:
                client.put_folder(folder, "files")
                os.sync()
                measure("backup", cluster, "snapshot", url)
                measure("backup again", cluster, "snapshot", url)
            os.sync()
            measure("restore", cluster, "restore", url, "--dir", f"{folder}-new", "--listen", "127.0.0.1:7400")
            blocks = files * -(-size // BLOCK_BYTES_MAX)
            asyncio.run(bare(server.store(prefix=f"bare-{size}"), blocks, min(size, BLOCK_BYTES_MAX), at_once))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
