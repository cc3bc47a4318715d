# A model that a worker converts before it is deployed.
from __future__ import annotations

import asyncio
import json

import pytest

import idunno
from idunno.models.kinds import ENTRY, FoundModel
from idunno.models.kinds.files import files_in, made_file
from idunno.models.kinds.repositories import Conversion
from tests.cluster.harness import Cluster, until
from tests.support.python_models import write
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.cluster

TOOL = """
import os, time
from idunno.base.errors import ModelFailed

def convert(given, made, settings):
    weights = (given / "weights.txt").read_text()
    print("converting", weights)
    if weights == "refused":
        raise ModelFailed(f"{given}/weights.txt is of no use")
    if weights == "link":
        return (made / "model.py").symlink_to(given / "weights.txt")
    if weights == "slow":
        time.sleep(600)
    number = int(weights) * settings["factor"]
    (made / "model.py").write_text(
        "import importlib.util, os\\n"
        "def predict(batch: list[dict]):\\n"
        "    files = sorted(name for name in os.listdir(os.path.dirname(__file__)) if name.endswith('.txt'))\\n"
        f"    return [str([{number}, files, importlib.util.find_spec('tool')])] * len(batch)"
    )
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def weights(tmp_path, monkeypatch):
    """Makes a folder that is found as a model with a conversion, whose package it brings."""
    tool = wheel(tmp_path / "wheels", "tool", "1.0", more={"tool/__init__.py": TOOL})
    conversion = Conversion("tool:convert", ["tool"], ["weights.txt", f"wheels/{tool.name}"], "translating it")
    entry = made_file(ENTRY, json.dumps({"entry": "model.py", "api": "", "settings": {"factor": 2}}).encode())
    monkeypatch.setattr(
        "idunno.planner.projects.find.find_project",
        lambda *_: FoundModel("python", [*files_in(tmp_path), entry], conversion=conversion),
    )
    return lambda text: write(tmp_path, {"weights.txt": text, "labels.txt": ""})


async def stored(client, model):
    return sorted(row.name.rpartition("/")[2] for row in await client.ls(f".idunno/models/{model}/"))


async def test_a_model_is_converted_once_and_served_without_the_originals_and_their_packages(cluster, weights):
    told = []
    async with await idunno.connect_async(cluster.directory) as client:
        await client.deploy("twice", weights("21"), told=told.append)
        assert {"twice: translating it", "converting 21"} <= set(told)
        assert (await client.predict("twice", {})).outputs == ["[42, ['labels.txt'], None]"]
        assert await stored(client, "twice") == [ENTRY, "labels.txt", "model.py"]
        assert await client.trainings() == []

        told.clear()
        assert (await client.deploy("twice", weights("21"), canary=10, told=told.append)).version == 2
        assert "converting 21" not in told
        await client.rollback("twice")
        await client.deploy("twice", weights("4"))
        assert (await client.predict("twice", {})).outputs == ["[8, ['labels.txt'], None]"]
        await client.undeploy("twice")
        assert await stored(client, "twice") == []


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("refused", "^never is not deployed: weights.txt is of no use$"),
        ("words", "its conversion failed: exit status 1; last lines: .*ValueError"),
        ("link", "symbolic link model.py"),
    ],
)
async def test_a_conversion_that_fails_says_why_and_leaves_no_files(cluster, weights, text, told):
    async with await idunno.connect_async(cluster.directory) as client:
        with pytest.raises(idunno.ModelFailed, match=told):
            await client.deploy("never", weights(text))
        assert await stored(client, "never") == []


async def test_a_conversion_outlives_its_worker_and_ends_with_an_interrupted_deploy(cluster, weights):
    told = asyncio.Queue()

    async def has_begun():
        while await told.get() != "converting slow":
            pass

    async with await idunno.connect_async(cluster.directory) as client, asyncio.timeout(120):
        deploy = asyncio.create_task(client.deploy("slow", weights("slow"), told=told.put_nowait))
        await has_begun()
        cluster.kill("n1")
        cluster.start_node("n1")
        await has_begun()
        deploy.cancel()
        await asyncio.wait([deploy])
        assert await stored(client, "slow") == []
    until(lambda: not list(cluster.directory.glob("n*/sandboxes/*/given/weights.txt")), "the end of its process")
