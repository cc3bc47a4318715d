"""No attempt of a write replaces another writer's object, and servers that cannot promise it are
reported."""

from __future__ import annotations

import hashlib

import pytest

from idunno.base.errors import Conflict, PermissionDenied
from idunno.features.doctor.core.locations import of_locations
from idunno.features.locations.api import CHECK_LOCATIONS
from idunno.features.locations.main import objects
from idunno.jobs.store import ABSENT, lacks_conditions
from idunno.plugins.connectors.s3 import buckets
from idunno.wire.calls import Empty
from tests.connectors.s3.conditional_server import LACKING, MANNERS, Conditions, tag
from tests.connectors.s3.mock_aws import Handler, error
from tests.integration.features.locations.support import running

pytestmark = pytest.mark.slow
OUT, KEY = "s3://lake/out/", "lake/out/entry"


@pytest.fixture
def server(aws, monkeypatch):
    aws.objects.clear()
    monkeypatch.setattr(buckets, "RETRY_S", 30)
    monkeypatch.setattr(buckets, "PAUSE_S", 0.1)
    return Conditions(aws, monkeypatch)


@pytest.fixture
def store(server, tmp_path):
    return objects.ObjectStore(tmp_path)


@pytest.fixture
def publish(store, tmp_path):
    async def write(content=b"ours", replaces=ABSENT, folder=OUT, name="entry"):
        (tmp_path / "staged").write_bytes(content)
        return await store.publish(folder, name, "staged", replaces)

    return write


def refused(status, code):
    return lambda serve: error(status, code)


def lost(serve):
    serve()
    return error(503, "ServiceUnavailable")


def overtaken(server, status, code, content=b"them"):
    def fault(serve):
        server.objects[KEY] = content
        return error(status, code)

    return fault


@pytest.mark.parametrize("manner", LACKING)
@pytest.mark.parametrize("old", [None, b"old"])
@pytest.mark.parametrize(
    ("earlier", "refusal"),
    [
        (0, (503, "SlowDown")),
        (0, (409, "ConditionalRequestConflict")),
        (0, (412, "PreconditionFailed")),
        (0, (501, "NotImplemented")),
        (1, (501, "NotImplemented")),
        (2, (503, "SlowDown")),
    ],
)
async def test_no_retry_overwrites_another_writer(server, publish, manner, old, earlier, refusal):
    server.manners[""] = manner
    if old:
        server.objects[KEY] = old
    server.faults = [*[refused(501, "NotImplemented")] * earlier, overtaken(server, *refusal)]
    with pytest.raises(Conflict, match="written or deleted meanwhile"):
        await publish(replaces=tag(old) if old else ABSENT)
    assert server.objects == {KEY: b"them"}


async def test_every_put_follows_a_comparison(server, publish):
    server.objects[KEY], server.manners[""] = b"old", "501"
    server.faults = [refused(500, "InternalError"), refused(412, "PreconditionFailed"), refused(400, "RequestTimeout")]
    assert await publish(replaces=tag(b"old")) == tag(b"ours")
    assert [method for method, _, _ in server.requests] == ["HEAD", "PUT"] * 6


@pytest.mark.parametrize("manner", MANNERS)
@pytest.mark.parametrize("content", [b"ours", b""])
@pytest.mark.parametrize("old", [None, b"old"])
async def test_retry_after_a_lost_response_finds_its_own_write(server, publish, manner, content, old):
    server.manners[""] = manner
    if old:
        server.objects[KEY] = old
    server.faults = [lambda serve: serve()] * (2 if manner == "501" else 0) + [lost]
    assert await publish(content, tag(old) if old else ABSENT) == tag(content)
    assert server.objects == {KEY: content}
    assert not server.faults


async def test_empty_object_of_another_writer_is_not_taken_for_its_own(server, publish):
    server.faults = [overtaken(server, 503, "SlowDown", b"")]
    with pytest.raises(Conflict):
        await publish(b"")


async def test_retry_of_a_deletion_spares_a_newer_object(server, store, publish):
    await publish()
    server.faults = [overtaken(server, 503, "SlowDown")]
    await store.delete(OUT, [await store.stat(OUT, "entry")])
    assert server.objects == {KEY: b"them"}


async def test_a_single_501_costs_no_condition(server, store, publish):
    server.faults = [refused(501, "NotImplemented")]
    await publish()
    server.faults = [refused(501, "NotImplemented")]
    assert await store.probe_conditions(OUT)
    assert set(server.puts()) == {"*"}


async def test_501_changes_only_large_writes_to_that_folder_until_it_ends(server, publish, monkeypatch):
    async def conditions(content, **place):
        server.requests.clear()
        await publish(content, **place)
        return server.puts()

    monkeypatch.setattr(objects, "RANGE_BYTES", 5)
    monkeypatch.setattr("idunno.plugins.connectors.s3.locations.SMALL_BYTES", 5)
    server.manners["lake/out/"] = "501"
    assert await conditions(b"a", name="1") == ["*", "*", ""]
    assert await conditions(b"a large one", name="2") == [""]
    for folder in ("s3://other/out/", "s3://lake/beside/"):
        assert await conditions(b"a large one", folder=folder) == ["*"]
    server.manners.clear()
    assert await conditions(b"a", name="3") == ["*"]
    assert await conditions(b"a large one", name="4") == ["*"]


@pytest.mark.parametrize("manner", MANNERS)
@pytest.mark.parametrize("faults", [[], [lost], [refused(409, "ConditionalRequestConflict")] * 2])
async def test_probe_tells_the_servers_apart_and_leaves_nothing(server, store, manner, faults):
    server.manners[""], server.faults = manner, list(faults)
    assert await store.probe_conditions(OUT) == (manner == "enforces")
    assert not server.objects


async def test_denied_probe_is_an_error(server, store):
    server.faults = [refused(403, "AccessDenied")]
    with pytest.raises(PermissionDenied, match="s3:PutObject"):
        await store.probe_conditions(OUT)


@pytest.mark.parametrize("manner", LACKING)
async def test_add_and_doctor_name_each_folder_without_conditions(server, tmp_path, manner):
    server.manners["lake/out/"] = manner
    async with running(tmp_path, 2) as nodes:
        assert (await nodes.add("s3://lake/", OUT, "s3://lake/safe/")).warnings == [lacks_conditions(OUT)]
        [finding] = of_locations((await nodes.call(CHECK_LOCATIONS, Empty())).checks)
        assert finding.level == "warning"
        assert lacks_conditions(OUT) in finding.text
    assert not server.objects


async def test_digest_goes_on_after_a_broken_response(server, store, monkeypatch):
    def breaking(handler, name, value, send=Handler.send_header):
        if name == "Content-Length" and len(server.requests) == 2:
            value, handler.close_connection = value + 1, True
        send(handler, name, value)

    server.objects[KEY] = content = bytes(range(256)) * 4000
    monkeypatch.setattr(objects, "DIGEST_RANGE_BYTES", 400_000)
    monkeypatch.setattr(Handler, "send_header", breaking)
    assert await store.digests(OUT, [await store.stat(OUT, "entry")]) == [hashlib.sha256(content).hexdigest()[:16]]
