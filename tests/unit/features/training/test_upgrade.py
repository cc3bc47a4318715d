"""A training deploys no setting that workers of the previous release would ignore."""

from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import ModelFailed
from idunno.features.training.service.trainer import Trainer
from idunno.models import model_toml
from tests.support.fake_cluster import node_context


async def test_a_model_with_a_newer_setting_is_not_deployed_before_the_upgrade():
    cluster, here, records = Mock(), AsyncMock(), AsyncMock()
    cluster.machine.roster.machine_version = 11
    records.settings.return_value = model_toml.read(b"[image]\nlike_pillow = true")
    trainer = Trainer(
        node_context(id="n1", boot=1, cluster=cluster, peers=Mock(to=lambda node: here)),
        records,
        Mock(),
        prefix="",
        eligible=list,
        takes=bool,
    )
    with pytest.raises(ModelFailed, match="idunno upgrade"):
        await trainer._deploy(Mock())
    assert not here.mock_calls
