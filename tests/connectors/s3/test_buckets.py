from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, NotFound, PermissionDenied
from idunno.plugins.connectors.s3.store import open_bucket
from tests.connectors import seaweed

pytestmark = pytest.mark.slow


async def test_errors_say_what_is_wrong_and_show_no_credentials(s3, monkeypatch):
    s3.store.put("a", b"1")
    bucket = open_bucket(f"{s3.url}/a")
    with pytest.raises(Conflict, match="exists already"):
        await bucket.request("write", bucket.key, lambda store: store.put_async(bucket.key, b"2", mode="create"))
    with pytest.raises(NotFound, match="no such object"):
        await bucket.request("read", "missing", lambda store: store.get_async("missing"))
    with pytest.raises(NotFound, match="no bucket missing"):
        await anext(open_bucket("s3://missing/a").pages(""))
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    denied = open_bucket(s3.url)
    with pytest.raises(PermissionDenied, match="SignatureDoesNotMatch") as raised:
        await anext(denied.pages(""))
    assert not any(secret in f"{raised.value} {denied!r}" for secret in (seaweed.KEY, "wrong-secret"))
