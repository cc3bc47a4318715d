"""Locations in S3, through real transfer helpers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from idunno.base.errors import Conflict
from idunno.features.locations.main.objects import ObjectStore
from idunno.features.locations.service import transfers
from idunno.jobs.store import ABSENT
from idunno.plugins.connectors.s3 import buckets
from tests.connectors.s3.mock_aws import Handler, MockAws, error
from tests.connectors.s3.proxy import Proxy
from tests.integration.features.locations.support import check_contract, running

pytestmark = pytest.mark.slow


async def test_contract(s3, tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.add(s3.url, s3.url)
        await check_contract(nodes, f"{s3.url}/")


async def test_write_whose_response_is_lost_succeeds(s3, s3_server, tmp_path, monkeypatch):
    with closing(Proxy(s3_server.port, ["n1"])) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoints["n1"])
        store, version = ObjectStore(tmp_path), ABSENT
        for content in (b"created", b"replaced", b""):
            (tmp_path / "staged").write_bytes(content)
            proxy.faults = iter([None, "lose"])  # HEAD, PUT
            version = await store.publish(f"{s3.url}/", "a", "staged", version)
            assert version == s3.store.head("a")["e_tag"].strip('"')


async def test_refusal_has_no_secret(s3, s3_server, tmp_path, monkeypatch, caplog):
    for name, value in (reader := s3_server.reader()).items():
        monkeypatch.setenv(name, value)
    async with running(tmp_path) as nodes:
        await nodes.add(s3.url)
        with pytest.raises(Conflict, match=r"fails on n1: cannot write .* denies access") as raised:
            await nodes.add(s3.url, s3.url)
    for secret in reader.values():
        assert secret not in f"{raised.value} {caplog.text} {nodes.world.log}"


async def test_nodes_must_see_the_same_folder(s3, tmp_path, monkeypatch):
    with MockAws() as other:
        async with running(tmp_path, 3) as nodes:
            second = nodes.world.node(2).id
            nodes.world.set_presence(second, "failed")
            assert (await nodes.add(s3.url)).warnings[0] == "n2 is down, and was not tried"
            nodes.world.set_presence(second, "present")
            monkeypatch.setenv("AWS_ENDPOINT_URL", other.endpoint)  # n2's helper has not started yet
            assert "no file by which to prove" in (await nodes.add(s3.url)).warnings[0]
            with pytest.raises(Conflict, match="n2: it sees another folder than n1"):
                await nodes.add(s3.url, s3.url)
            await s3.store.put_async("a.csv", b"a")
            with pytest.raises(Conflict, match=r"a\.csv is missing"):
                await nodes.add(s3.url)


async def test_folder_markers_are_not_listed(aws, tmp_path):
    aws.objects = {f"b/in/{name}": b"" for name in ("", "_SUCCESS", "day/", "day/a", "v1.0/")}
    names = [file.name async for page in ObjectStore(tmp_path).pages("s3://b/in/") for file in page]
    assert names == ["_SUCCESS", "day/a"]


async def test_server_without_conditions_gets_a_comparison(aws, tmp_path, monkeypatch):
    write = Handler.write

    def refusing(handler, path):
        return error(501, "NotImplemented") if "If-None-Match" in handler.headers else write(handler, path)

    monkeypatch.setattr(Handler, "write", refusing)
    monkeypatch.setattr(buckets, "RETRY_S", 3600)  # the refusal is not repeated
    (tmp_path / "local").write_bytes(b"x")
    store = ObjectStore(tmp_path)
    await store.publish("s3://b/", "part", "local", ABSENT)
    assert aws.objects["b/part"] == b"x"
    with pytest.raises(Conflict):
        await store.publish("s3://b/", "part", "local", ABSENT)


async def test_stalled_request_blocks_no_other_and_can_be_cancelled(aws, tmp_path, monkeypatch):
    arrived, released = threading.Event(), threading.Event()

    def stalling(handler, path):
        arrived.set()
        released.wait(60)
        return error(404, "NoSuchKey")

    monkeypatch.setattr(Handler, "read", stalling)
    monkeypatch.setattr(transfers, "END_S", 60)
    process = transfers.TransferProcess(tmp_path)
    store = process.at("s3://b/")
    try:
        stalled = asyncio.create_task(store.stat("s3://b/", "x"))
        assert await asyncio.to_thread(arrived.wait, 30)
        assert await store.list("s3://b/") == []
        stalled.cancel()
        await asyncio.wait([stalled], timeout=10)
        assert stalled.cancelled()
    finally:
        released.set()
        await process.stop()


def test_helper_imports_nothing_heavy():
    program = """
import sys
import idunno.features.locations.main.process
assert "obstore" not in sys.modules
import idunno.features.locations.main.objects, idunno.plugins.connectors.s3.locations
assert not {"numpy", "pyarrow"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
