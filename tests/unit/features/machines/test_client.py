"""Who may ask for a GPU in a deploy."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.machines.client import of_model
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.kinds import FoundModel
from idunno.models.kinds.interface import ModelFile
from idunno.planner.runs.spec import RecordedFlags, run_spec

SETTINGS = b'device = "gpu"\n'


def device(option, *, is_remote):
    found = FoundModel("onnx", [ModelFile(None, "model.toml", len(SETTINGS), SETTINGS)])
    spec = run_spec(found.runtime, found.run_files, RecordedFlags(needs=StatedNeeds.of(None, option)))
    return asyncio.run(of_model(AsyncMock(), "m", spec, inherit=True, is_remote=is_remote)).device


def test_a_remote_model_toml_cannot_opt_in_for_the_admin():
    with pytest.raises(InvalidArgument, match="--device gpu"):
        device("", is_remote=True)
    assert [device(option, is_remote=True) for option in ("gpu", "cpu")] == ["gpu", "cpu"]
    assert device("", is_remote=False) == "gpu"
