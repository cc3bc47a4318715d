"""The simulated stores keep the contract of the real ones."""

from __future__ import annotations

import pytest

from tests.integration.features.locations.support import check_contract, running
from tests.simulation.fakes.stores import Lake, SimExternal


@pytest.mark.parametrize("root", ["s3://lake/", "file:///lake/"])
async def test_contract(tmp_path, root):
    async with running(tmp_path) as nodes:
        service = nodes.service
        service._external = service._probes._external = SimExternal(Lake(latency_s=0), service._node.disk)
        await nodes.add(root, root)
        await check_contract(nodes, root)
