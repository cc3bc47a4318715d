"""Reading a stored signature while the cluster has no leader."""

import asyncio

import pytest

from idunno.base.errors import NoQuorum, NotFound
from idunno.worker.storage.signatures import StoredSignature


@pytest.mark.virtual_time
async def test_a_read_waits_for_an_election_until_its_timeout():
    clock = asyncio.get_running_loop().time
    elected_s = clock() + 60

    class Store:
        async def get(self, name, sink, *, timeout_s):
            raise NoQuorum("no leader") if clock() < elected_s else NotFound(name)

    stored = StoredSignature(Store(), "model", 1, [])
    with pytest.raises(NoQuorum):
        await stored.read(5.0)
    assert await stored.read() is None
