"""The command that `idunno models` prints for what a running app was refused."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.features.refusals import client as refusals
from idunno.models.fetched.record import INDEX_PATH
from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.launch import Launch
from idunno.planner.runs.spec import RecordedFlags
from idunno.scheduler.api.applications import ModelSettings, StoredModel

PORT, DOWNLOAD = Remedy(ports=(5432,)), Remedy(fetch=True)


@pytest.fixture
def advice(tmp_path, monkeypatch):
    async def words(*remedies, in_env_file=(), private_files=()):
        spec = SimpleNamespace(launch=Launch(), flags=RecordedFlags(Access(env_file=in_env_file)))
        private = [SimpleNamespace(path=path) for path in private_files]
        stored = StoredModel(ModelSettings("rag", 1, workers=0, batch_size=0), "ada", [], [], private_files=private)
        monkeypatch.setattr(refusals, "serving_version", AsyncMock(return_value=stored))
        monkeypatch.setattr(refusals, "stored_spec", AsyncMock(return_value=spec))
        findings = [Finding(Kind.REFUSED_CALL, "", "", one) for one in remedies]
        lines = await refusals.command_advice(None, "rag", findings, ModelConfig(), is_app=True)
        return " ".join(line for line in lines if line.startswith("  ")).split()

    monkeypatch.chdir(tmp_path)
    return words


async def test_no_env_file_is_repeated(advice):
    assert "--env-file" not in await advice(PORT, in_env_file=("KEY",))


async def test_a_version_with_fetched_files_is_not_told_to_repeat_its_fetch(advice):
    assert "--fetch" in await advice(DOWNLOAD)
    assert not await advice(DOWNLOAD, private_files=[INDEX_PATH])
    assert (await advice(DOWNLOAD, PORT, private_files=[INDEX_PATH]))[4:] == ["--network", "5432"]
