"""Which versions may run outside the sandbox."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.client.engines import trust
from idunno.features.config.api import StoredConfig
from idunno.models.kinds import BUILT_IN, ENTRY
from idunno.scheduler.api.applications import ModelSettings, StoredModel
from idunno.scheduler.api.calls import FileVersion
from idunno.sdfs.core.block_id import block_id

WITHOUT_CODE = {"xgboost", "lightgbm", "catboost", "onnx", "sparkml"}


@pytest.fixture(autouse=True)
def no_settings(monkeypatch):
    monkeypatch.setattr("idunno.client.engines.trust.stored_config", AsyncMock(return_value=StoredConfig()))


@pytest.fixture
def pin(monkeypatch):
    async def pin(kind, others, trusted=False, *, entry="model.bin", api="", served=None):
        content = json.dumps({"entry": entry, "api": api}).encode()
        files = [FileVersion("model.bin", "a", 1), FileVersion(ENTRY, "b", 1)]
        blocks = [[("0" * 64, 1)], [(block_id(content), len(content))]]
        stored = StoredModel(ModelSettings("m", 1), "me", files, blocks, runtime=kind, other_authors=others)

        async def call(*_):
            return stored

        async def read_file(*_):
            return content if served is None else served

        monkeypatch.setattr(trust, "read_file", read_file)
        signature = SimpleNamespace(kind="onnx")  # which a model's code could forge
        claimed = SimpleNamespace(model="m", version=1, signature=signature)
        return await trust.pin(SimpleNamespace(_call=call, _deadline=lambda: None), claimed, trust=trusted)

    return pin


@pytest.mark.parametrize("others", [["alice"], None])
async def test_code_of_another_or_an_unknown_user_needs_trust(pin, others):
    for kind in WITHOUT_CODE:
        assert (await pin(kind, others)).kind == kind
    for kind in {*BUILT_IN, "of-a-plug-in"} - WITHOUT_CODE - {"upstream"}:
        with pytest.raises(PermissionDenied, match="trust=True"):
            await pin(kind, others)
        assert (await pin(kind, others, True)).kind == (await pin(kind, [])).kind == kind


async def test_trust_may_name_users(pin):
    assert await pin("python", ["alice"], "alice") == await pin("python", ["alice", "bob"], ["bob", "alice"])
    for others, trusted in ((["bob"], "alice"), (["alice", "bob"], ["alice"]), (None, "alice"), (["bob"], "False")):
        with pytest.raises(PermissionDenied):
            await pin("python", others, trusted)


@pytest.mark.parametrize("opened", [{"entry": "../other"}, {"entry": "/etc/passwd"}, {"api": "save_model"}, {"api": 1}])
async def test_a_booster_may_only_predict_from_its_own_file(pin, opened):
    with pytest.raises(PermissionDenied):
        await pin("xgboost", ["alice"], **opened)


async def test_the_pinned_entry_is_the_one_that_is_judged(pin):
    for served in (b"{}", b""):
        with pytest.raises(Conflict):
            await pin("xgboost", ["alice"], api="save_model", served=served)


async def test_registered_servers_are_refused_whatever_the_trust(pin):
    with pytest.raises(InvalidArgument):
        await pin("upstream", [], True)
