# Which process gets the network, and which of the node's variables.
from __future__ import annotations

import json

import pytest

from idunno.base.errors import IdunnoError
from idunno.models.kinds.upstream import FILE
from idunno.scheduler.core.common.messages import Assignment
from tests.integration.worker.support import Store, worker

KEY = "IDUNNO_UPSTREAM_KEY_A"
VARIABLES = {KEY: "first-secret", f"{KEY}2": "short", "OTHER": "another-secret", "http_proxy": "x"}


async def network(folder, *, kind="upstream", owner="root@local", is_upstream=True, key_env=KEY, more=()):
    store, settings = Store(), json.dumps({"addresses": ["http://gpu1"], "key_env": key_env}).encode()
    files = [store.file(FILE, settings), *(store.file(name, b"") for name in more)]
    assignment = Assignment("m", 1, kind, files, owner=owner, is_upstream=is_upstream)
    return await worker(folder, store, **VARIABLES).network(assignment, files)


@pytest.mark.real_time
async def test_the_process_gets_only_the_named_key(tmp_path):
    found = await network(tmp_path)
    assert found.variables.items() & VARIABLES.items() == {(KEY, "first-secret")}
    assert "secret" not in repr(found)
    assert await network(tmp_path, kind="python") is None


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"is_upstream": False}, "must belong to an admin"),
        ({"owner": "revoked"}, "must belong to an admin"),
        *(({"more": [name]}, "only the file") for name in ("model.py", "model.toml", "requirements.txt")),
        ({"key_env": "OTHER"}, "key_env must name"),
        ({"key_env": f"{KEY}2"}, "must have 8 to"),
        ({"key_env": f"{KEY}3"}, "is not set on this node"),
    ],
)
@pytest.mark.real_time
async def test_the_worker_refuses(tmp_path, wrong, message):
    with pytest.raises(IdunnoError, match=message):
        await network(tmp_path, **wrong)
