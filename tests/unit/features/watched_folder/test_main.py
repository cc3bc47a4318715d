# A folder of models that users copy to: what is deployed, when, and what is said of the rest.
from __future__ import annotations

import sys

import pytest

from idunno.base.errors import ModelFailed, ModelStopped, NoQuorum
from idunno.features.watched_folder import main as model_folder
from idunno.features.watched_folder.cli import current_entries
from idunno.features.watched_folder.main import QUIET_S, ModelFolder
from tests.support.python_models import write

pytestmark = pytest.mark.real_time

CODE = "def predict(batch): return batch\n"


class Watched:
    def __init__(self, tmp_path):
        self.folder, self.node, self.now_s = tmp_path / "models", tmp_path, 0.0
        self.deployed, self.errors = [], []
        self.folder.mkdir()
        self.start()

    def start(self):
        self.watcher = ModelFolder(self.folder, self.node, self.deploy, lambda name, entry: None)

    async def deploy(self, model, path):
        self.deployed.append(model)
        if self.errors:
            raise self.errors.pop()

    async def scan(self, times=3):
        """Returns the models that were deployed meanwhile."""
        self.deployed = []
        for _ in range(times):
            self.now_s += QUIET_S
            await self.watcher.scan(self.now_s)
            await self.watcher.deploys.ended()
        return sorted(self.deployed)

    def said(self):
        return {name: f"{one.state}: {one.why}" for name, one in self.watcher.record.entries.items()}


@pytest.fixture
def watched(tmp_path):
    return Watched(tmp_path)


@pytest.mark.slow
async def test_models_are_deployed_once_and_others_are_passed_by_with_the_reason(watched):
    files = {"a.py": f"open('w.pkl')\n{CODE}", "w.pkl": "x", "a.toml": "", "b/model.py": CODE, ".c.py": CODE}
    write(watched.folder, files | {"notes.ckpt": "x", "my model.py": CODE, "d.py": CODE, "d/model.py": CODE})
    assert await watched.scan() == ["a", "b"]
    said = watched.said()
    assert sorted(said) == ["a.py", "b", "d", "d.py", "my model.py", "notes.ckpt"]
    assert said["notes.ckpt"].startswith("passed by: notes.ckpt is not a model of a known kind: it holds weights")
    assert "cannot name a model" in said["my model.py"]
    assert said["d"] == "passed by: several entries would be the model d: keep one"
    watched.start()
    assert await watched.scan() == []
    write(watched.folder, {"w.pkl": "new weights"})
    (watched.folder / "d.py").unlink()
    assert await watched.scan() == ["a", "d"]


async def test_a_model_that_was_undeployed_by_hand_is_not_called_deployed(watched):
    write(watched.folder, {"a.py": CODE, "b.py": CODE})
    await watched.scan()
    said = current_entries(watched.watcher.record.entries, {"a"})
    assert (said["a.py"].state, said["b.py"].state) == ("deployed", "passed by")
    assert said["b.py"].why.startswith("it was undeployed")


async def test_what_is_still_being_copied_waits_and_holds_up_no_other(watched):
    write(watched.folder, {"b.py": CODE, "c/model.py": CODE, "c/weights.part": "x"})
    for size in range(1, 4):
        write(watched.folder, {"a.py": CODE, "a.npy": "x" * size})
        assert await watched.scan(1) == (["b"] if size == 2 else [])
    (watched.folder / "c" / "weights.part").rename(watched.folder / "c" / "weights")
    assert await watched.scan() == ["a", "c"]


@pytest.mark.skipif(sys.platform != "linux", reason="open files are seen in /proc")
async def test_a_copy_that_stands_still_is_not_deployed(watched):
    with open(watched.folder / "a.py", "w") as file:  # noqa: ASYNC230
        file.write(CODE)
        file.flush()
        assert await watched.scan() == []
        assert watched.said() == {"a.py": "waits: it is still being written"}
    assert await watched.scan() == ["a"]


async def test_a_model_that_fails_is_tried_again_only_when_it_changes(watched, monkeypatch):
    monkeypatch.setattr(model_folder, "AGAIN_S", 0)
    write(watched.folder, {"a.py": CODE})
    watched.errors = [ModelFailed("no weights"), NoQuorum("no leader")]
    assert await watched.scan(6) == ["a", "a"]
    assert watched.said() == {"a.py": "failed: no weights"}
    write(watched.folder, {"a.npy": "x"})
    assert await watched.scan() == ["a"]


async def test_a_stopped_model_is_deployed_after_its_start(watched, monkeypatch):
    monkeypatch.setattr(model_folder, "AGAIN_S", 0)
    states = []
    watched.watcher = ModelFolder(watched.folder, watched.node, watched.deploy, lambda _, one: states.append(one.state))
    write(watched.folder, {"a.py": CODE})
    watched.errors = [ModelStopped("a is stopped")] * 3
    assert await watched.scan(8) == ["a"] * 4
    assert states[-3:] == ["deploying", "waits", "deployed"]


async def test_a_folder_that_is_gone_is_told_and_watched_on(watched):
    watched.folder.rmdir()
    await watched.scan()
    assert watched.said()[""].startswith("passed by: the folder cannot be read")
    write(watched.folder, {"a.py": CODE})
    assert await watched.scan() == ["a"]


async def test_a_model_of_mlserver_has_the_name_in_its_settings_unless_it_is_served_already(watched):
    settings = '{"name": "%s", "implementation": "own.Model"}'
    write(watched.folder, {f"{one}/model-settings.json": settings % f"{one}-model" for one in ("new", "old")})
    watched.watcher.record.deployed["old"] = "by an earlier release"
    assert await watched.scan() == ["new-model", "old"]
