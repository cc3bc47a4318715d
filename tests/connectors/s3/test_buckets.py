from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, NotFound, PermissionDenied
from idunno.connectors.s3.client.buckets import open_bucket
from tests.connectors import seaweed

pytestmark = pytest.mark.slow


def test_errors_say_what_is_wrong_and_show_no_credentials(s3, monkeypatch):
    s3.store.put("a", b"1")
    bucket = open_bucket(f"{s3.url}/a")
    assert bucket.store.get(bucket.key).bytes() == b"1"
    with pytest.raises(Conflict, match="exists already"), bucket.errors("write"):
        bucket.store.put(bucket.key, b"2", mode="create")
    with pytest.raises(NotFound, match="no such object"), bucket.errors("read"):
        bucket.store.get(bucket.key + "b")
    missing = open_bucket("s3://missing/a")
    with pytest.raises(NotFound, match="no bucket missing"), missing.errors("list"):
        missing.store.list().collect()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    denied = open_bucket(s3.url)
    with pytest.raises(PermissionDenied, match="SignatureDoesNotMatch") as raised, denied.errors("list"):
        denied.store.list().collect()
    assert not any(secret in f"{raised.value} {denied!r}" for secret in (seaweed.KEY, "wrong-secret"))
