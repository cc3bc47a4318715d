# Folders of save_pretrained, clones, and snapshots of the hub's cache.
from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.training.runner import find_model as trained
from idunno.models.kinds import find_model
from idunno.models.kinds.repositories import Choices
from tests.support.encoders import classifier, write_json
from tests.support.python_models import write

POINTER = "version https://git-lfs.github.com/spec/v1\noid sha256:ab\nsize 90868376\n"
MODEL_PY = "def predict(batch): return batch"
SELECTED = {"model.safetensors", "vocab.txt"}


@pytest.fixture
def folder(tmp_path):
    return classifier(tmp_path / "model")


def own(found):
    return {file.name for file in found.local}


@pytest.mark.parametrize("beside", [(), ("optimizer.pt", "scheduler.pt", "rng_state.pth"), ("tf_model.h5", "train.py")])
def test_only_the_selected_files_of_a_folder_are_deployed(folder, beside):
    found = find_model(write(folder, dict.fromkeys(beside, "")))
    assert (found.runtime, own(found)) == ("encoder", SELECTED)


def test_a_folder_with_code_keeps_its_kind_unless_something_is_chosen(folder):
    assert find_model(write(folder, {"model.py": MODEL_PY})).runtime == "python"
    assert own(find_model(folder, choices=Choices("text-classification"))) == SELECTED
    with pytest.raises(InvalidArgument, match="not valid Python"):
        find_model(write(folder, {"model.py": "def"}))


def test_other_kinds_take_no_choices(tmp_path):
    with pytest.raises(InvalidArgument, match="kind sklearn, which takes no --quantize or --option"):
        find_model(write(tmp_path, {"a.joblib": "x"}) / "a.joblib", choices=Choices("", "int8", {"a": "1"}))


def test_the_users_packages_and_settings_win(folder):
    mine = {"requirements.txt": "", "model.toml": "timeout = 5", "wheels/a-1-py3-none-any.whl": ""}
    assert own(find_model(write(folder, mine))) == SELECTED | mine.keys()


def test_a_snapshot_is_read_through_its_links(folder, tmp_path):
    snapshot = tmp_path / "models--org--name/snapshots/abc"
    snapshot.mkdir(parents=True)
    for name in (*(path.name for path in folder.iterdir()), "README.md"):
        (snapshot / name).symlink_to(folder / name)
    found = find_model(snapshot)
    assert (own(found), found.notes) == (SELECTED, [])
    with pytest.raises(InvalidArgument, match="deploy hf:org/name"):
        find_model(snapshot.parents[1])
    (folder / "model.safetensors").unlink()
    with pytest.raises(InvalidArgument, match=r"model\.safetensors is a link to .*, which does not exist"):
        find_model(snapshot)


def test_a_clone_without_its_large_files_is_refused(folder):
    write(folder, {"model.safetensors": POINTER, "other/model.joblib": POINTER})
    for path in (folder, folder / "other/model.joblib"):
        with pytest.raises(InvalidArgument, match="git lfs pull"):
            find_model(path)


def test_a_model_that_needs_its_repositorys_code_is_not_served_without_it(tmp_path):
    with pytest.raises(InvalidArgument, match="own code"):
        find_model(classifier(tmp_path, auto_map={"AutoModel": "modeling.Mine"}))


def test_an_entry_file_cannot_name_a_kind_that_selects_nothing(tmp_path):
    with pytest.raises(InvalidArgument, match="no model of a known kind"):
        find_model(write_json(tmp_path, {"idunno-entry.json": {"kind": "python"}}))


def test_the_origin_of_a_model_to_convert_follows_its_weights(folder):
    def origin():
        return find_model(folder, choices=Choices(options={"export": "true"})).origin()

    before = origin()
    assert origin() == before
    classifier(folder, seed=1)
    assert origin() != before


def test_a_training_may_leave_such_a_folder_unless_it_needs_a_conversion(tmp_path, monkeypatch):
    given, work = write(tmp_path / "given", {"train.py": "", "helper.py": ""}), tmp_path / "work"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["", "mood", str(work), str(given), "train.py"])
    classifier(work / "mood")
    trained.main()
    assert {path.name for path in (tmp_path / "model").iterdir()} == {
        *SELECTED,
        "idunno-entry.json",
        "requirements.txt",
    }
    classifier(work / "mood", model_type="deberta")
    with pytest.raises(SystemExit, match="which a training cannot do"):
        trained.main()
