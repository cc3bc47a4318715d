"""Error codes, unusual keys and headers, and conditions, as various S3 servers have them."""

from __future__ import annotations

import io
from itertools import count

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied, Unavailable
from idunno.client.sources.bucket import fetch_model
from idunno.features.locations.main.objects import ObjectStore
from idunno.jobs.store import ABSENT
from idunno.plugins.connectors.s3 import backups, buckets
from idunno.plugins.connectors.s3.store import open_bucket
from tests.connectors import seaweed
from tests.connectors.s3.mock_aws import LARGE, TABLE, Handler, error, read
from tests.integration.features.locations.support import running

pytestmark = pytest.mark.slow
RIGHTS = {"ListBucket", "GetObject", "PutObject", "DeleteObject"}


@pytest.fixture
def refuse(monkeypatch):
    def install(when, status, code, serve=Handler.s3):
        monkeypatch.setattr(Handler, "s3", lambda it, path: error(status, code) if when(it) else serve(it, path))

    return install


@pytest.fixture
def odd_header(monkeypatch):
    def read(handler, path, serve=Handler.read):
        status, body, headers = serve(handler, path)
        return status, body, headers | {"x-amz-meta-month": "März"}

    monkeypatch.setattr(Handler, "read", read)


@pytest.fixture
def real(s3_server):
    if isinstance(s3_server, seaweed.Seaweed):
        pytest.skip("for scripts/test --stores")
    return s3_server


async def keys(prefix):
    return [meta["path"] async for page in open_bucket("s3://lake").pages(prefix, 2) for meta in page]


@pytest.mark.parametrize(("status", "code"), [(400, "RequestTimeout"), (400, "Throttling"), (409, "OperationAborted")])
async def test_every_kind_of_request_is_repeated_after_a_transient_code(
    aws, refuse, monkeypatch, tmp_path, status, code
):
    def is_first(request):
        seen.append((request.command, request.path))
        return request.command != "HEAD" and seen.count(seen[-1]) == 1

    seen, store = [], ObjectStore(tmp_path)
    monkeypatch.setattr(buckets, "RETRY_S", 60)
    monkeypatch.setattr(buckets, "PAUSE_S", 0.1)
    refuse(is_first, status, code)
    assert await read("s3://lake/customers/") == TABLE
    (tmp_path / "staged").write_bytes(LARGE)
    await open_bucket("s3://lake/out").upload(io.BytesIO(LARGE), None)
    await backups.Prefix("s3://lake").write("backup", tmp_path / "staged")
    await store.publish("s3://lake/", "part", "staged", ABSENT)
    await store.delete("s3://lake/", [await store.stat("s3://lake/", "customers/a.csv")])
    assert aws.objects == dict.fromkeys(("lake/out", "lake/backup", "lake/part"), LARGE)


@pytest.mark.parametrize(
    ("status", "code", "kind", "step"),
    [
        (400, "RequestTimeout", Unavailable, "try again"),
        (403, "RequestTimeTooSkewed", Unavailable, "clocks"),
        (403, "InvalidObjectState", InvalidArgument, "restore"),
        (403, "AccessDenied", PermissionDenied, "s3:GetObject"),
    ],
)
async def test_the_code_decides_before_the_status(aws, refuse, status, code, kind, step):
    refuse(lambda request: request.command == "GET", status, code)
    with pytest.raises(kind, match=step):
        await read()


async def test_a_listing_goes_on_after_a_timeout_and_an_odd_key(aws, refuse):
    names, requests = [f"in/{name}" for name in ("a", "b", "c", "d", "e", "f//g", "h", "i")], count()
    aws.objects, aws.page_keys = {f"lake/{name}": b"x" for name in names}, 3
    refuse(lambda _: next(requests) == 1, 400, "RequestTimeout")
    assert await keys("in") == names


async def test_odd_keys_beside_an_input_or_a_model_do_no_harm(aws, tmp_path):
    aws.objects |= {
        "lake/customers//": b"",
        "lake/customers/.old//_temporary/a": b"x",
        "lake/m.py": b"",
        "lake/a/../b": b"x",
    }
    assert await read("s3://lake/customers/") == TABLE
    aws.objects |= {"lake/customers/m.py": b"x = 1"}
    assert (await fetch_model("s3://lake/customers/m.py", tmp_path, None)).read_text() == "x = 1"
    assert len(await ObjectStore(tmp_path).sample("s3://lake/")) == 3


@pytest.mark.parametrize("name", ["/b.csv", "./b.csv", "x/../b.csv", "x//b.csv"])
async def test_an_odd_key_with_rows_is_refused_by_name(aws, name):
    aws.objects[f"lake/customers/{name}"] = TABLE
    with pytest.raises(InvalidArgument, match=name):
        await read("s3://lake/customers/")


@pytest.mark.parametrize("role", [None, "botocore's", "obstore's"])
async def test_an_odd_header_is_read_with_the_same_identity(aws, odd_header, monkeypatch, tmp_path, role):
    aws.regions["lake"] = "eu-north-1"
    monkeypatch.setenv("AWS_PROFILE", "")
    if role:
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{aws.endpoint}/container")
    if role == "obstore's":
        aws.container_token = "token"
        (tmp_path / "token").write_text("token")
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(tmp_path / "token"))
    await backups.Prefix("s3://lake").download("customers/a.csv", copy := io.BytesIO())
    assert await read() == copy.getvalue() == TABLE
    assert all(signer.startswith("container" if role else seaweed.KEY) for signer in aws.signers)


async def test_a_server_that_matches_only_bare_etags_is_asked_with_quotes_once(aws, refuse, tmp_path):
    def is_quoted(request):
        conditions.append(request.headers.get("If-Match", ""))
        return '"' in conditions[-1]

    conditions, store = [], ObjectStore(tmp_path)
    refuse(is_quoted, 412, "PreconditionFailed")
    (tmp_path / "staged").write_bytes(b"new")
    for _ in range(2):
        await store.publish("s3://lake/", "customers/a.csv", "staged", "1")
    assert list(filter(None, conditions)) == ['"1"', "1", "1"]


async def test_a_location_is_refused_for_each_operation_that_fails(aws, refuse, tmp_path):
    def replaces(request):
        return request.command == "PUT" and "If-Match" in request.headers

    async with running(tmp_path) as nodes:
        for when, status, message in [
            (lambda request: request.query.get("prefix", "").startswith("out/"), 403, "s3:ListBucket"),
            (lambda request: "Range" in request.headers and "a.csv" in request.path, 403, "s3:GetObject"),
            (lambda request: "Range" in request.headers and "out/" in request.path, 403, "s3:GetObject"),
            (replaces, 403, "s3:PutObject"),
            (replaces, 412, "conditional write"),
            (lambda request: "out/" in request.query.get("prefix", ""), 200, "not listed"),
            (lambda request: request.command == "DELETE", 403, "s3:DeleteObject"),
        ]:
            assert list(aws.objects) == ["lake/customers/a.csv"]
            refuse(when, status, "AccessDenied")
            with pytest.raises(Conflict, match=message):
                await nodes.add("s3://lake/", "s3://lake/out/")


@pytest.mark.parametrize("missing", [None, *sorted(RIGHTS)])
@pytest.mark.stores
async def test_a_location_needs_exactly_four_rights(s3, real, tmp_path, monkeypatch, missing):
    for name, value in real.user(*RIGHTS - {missing}).items():
        monkeypatch.setenv(name, value)
    s3.store.put("a.csv", TABLE)
    async with running(tmp_path) as nodes:
        if missing is None:
            await nodes.add(s3.url, s3.url)
        else:
            with pytest.raises(Conflict, match=f"s3:{missing}"):
                await nodes.add(s3.url, s3.url)


@pytest.mark.stores
async def test_odd_objects_on_a_real_server(s3, real, tmp_path):
    real.client.put_object(Bucket=seaweed.BUCKET, Key=f"{s3.prefix}/a b+ä.csv", Body=TABLE, ContentDisposition="März")
    real.client.put_object(Bucket=seaweed.BUCKET, Key=f"{s3.prefix}/.old/tab\t.log", Body=b"x")
    assert await read(s3.url) == TABLE
    async with running(tmp_path) as nodes:
        await nodes.add(s3.url)
        [file] = await nodes.store.list(f"{s3.url}/")
        assert await nodes.read(f"{s3.url}/", file) == TABLE
