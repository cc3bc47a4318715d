# Clients and nodes hash, write, sync and read blocks in threads: a loop that does it itself answers
# nobody meanwhile.
from __future__ import annotations

import asyncio
import io
import os
import threading
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from blake3 import blake3

from idunno.client.api import connect_async
from idunno.node.admin.init_and_join import make_cluster
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.identity import load_identity
from idunno.node.node import Node
from idunno.node.platform import real_platform
from idunno.node.system.sync_latency import SyncLatency
from tests.cluster.harness import free_ports

CONTENT = os.urandom(9 * 1024 * 1024)
"""Two blocks."""


class Where:
    """What was done in which threads, by the first part of their names: `data` are a node's,
    `asyncio` a client's."""

    def __init__(self) -> None:
        self.done: dict[str, set[str]] = defaultdict(set)

    def tells(self, what: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def told(*given: Any) -> Any:
            self.done[what].add(threading.current_thread().name.partition("_")[0])
            return function(*given)

        return told


def test_client_and_node_hash_and_write_blocks_in_threads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    where = Where()

    class ToldHash:
        def __init__(self, content: bytes = b"") -> None:
            self._hash = blake3()
            self.update = where.tells("hash", self._hash.update)
            self.hexdigest = self._hash.hexdigest
            if content:
                self.update(content)

    class ToldFile(io.FileIO):
        read = where.tells("read the source", io.FileIO.read)

    async def story() -> None:
        node = Node(config, real_platform(tmp_path / "n1", config, load_identity(tmp_path / "n1")))
        await node.start()
        try:
            async with await connect_async(tmp_path / "n1") as cluster:
                await cluster.put(io.BytesIO(b"small"), "the cluster works")
                monkeypatch.setattr("idunno.sdfs.core.block_id.blake3", ToldHash)
                for name in ("pwrite", "pwritev", "preadv", "fsync"):
                    monkeypatch.setattr(os, name, where.tells(name.rstrip("v"), getattr(os, name)))
                with ToldFile(source) as file:
                    await cluster.put(file, "f")
                await cluster.get("f", tmp_path / "got")
        finally:
            await node.stop()

    source = tmp_path / "source"
    source.write_bytes(CONTENT)
    config = NodeConfig(name="n1", listen=f"127.0.0.1:{free_ports(1)}", warm_runner=False, disk_reserve_bytes=0)
    make_cluster([tmp_path / "n1"], [config])
    monkeypatch.setattr(SyncLatency, "is_fast", lambda self: False)  # the log's small writes may be made on the loop
    asyncio.run(story())
    assert (tmp_path / "got").read_bytes() == CONTENT
    assert {what: threads - {"log"} for what, threads in where.done.items()} == {
        "read the source": {"asyncio"},
        "hash": {"asyncio", "data"},
        "pwrite": {"asyncio", "data"},
        "fsync": {"asyncio", "data"},
        "pread": {"data"},
    }
