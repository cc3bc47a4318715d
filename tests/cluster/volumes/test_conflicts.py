"""Shipped files that the app has changed too, in the sandbox."""

import asyncio

import pytest

from idunno.base.errors import Conflict
from idunno.client.api import connect_async
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion
from idunno.scheduler.api.calls import DEPLOY, DeployModel
from tests.cluster.harness import Cluster, free_ports
from tests.cluster.volumes.conflicts import Conflicts


async def deploy_first_version_without_comparing(directory):
    async with await connect_async(directory) as client:
        first = await client._call(STORED_MODEL, ByVersion("shop", 1))
        await client._call(DEPLOY, DeployModel("shop", "web", first.files, "unconfirmed"))


def test_an_owner_confirms_a_conflict_and_takes_the_shipped_files(tmp_path):
    cluster = Cluster(1)
    cluster.configure(http=f"127.0.0.1:{free_ports(1)}")
    with cluster:
        shop = Conflicts(cluster, tmp_path / "shop")
        shop.run()
        with pytest.raises(Conflict, match=r"prices\.csv"):
            asyncio.run(deploy_first_version_without_comparing(cluster.directory))
        shop.seed(tmp_path / "seed")
