# Which files make up a model, and what becomes of them when a deploy fails.
from __future__ import annotations

import asyncio
import dataclasses
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import onnx
import pytest

from idunno.base.errors import Exhausted, IdunnoError, Incompatible, InvalidArgument, NotFound
from idunno.models.kinds import find_model
from idunno.models.signature import DEFAULT, ImagePreprocessing, Signature, TensorSpec, encode, signature_name
from tests.support.fake_cluster import FakeCluster, model
from tests.support.fake_jobs import play
from tests.support.samples.onnx_files import model as onnx_model
from tests.support.samples.onnx_files import weight


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """As torch.onnx.export and transformers leave it."""
    onnx.save(onnx_model([weight("w", "dog.onnx.data"), weight("v", "parts/v")]), str(tmp_path / "dog.onnx"))
    (tmp_path / "parts").mkdir()
    for name in ("dog.onnx.data", "parts/v", "config.json", "pytorch_model.bin", "cat.toml", ".hidden.onnx"):
        (tmp_path / name).write_bytes(b"x" * 100)
    return tmp_path


def names(path: Path) -> list[str]:
    return [file.name for file in find_model(path).files]


def test_a_single_file_is_sent_with_what_it_names_and_the_toml_of_its_name(folder: Path) -> None:
    assert names(folder / "dog.onnx") == ["dog.onnx", "dog.onnx.data", "parts/v"]
    (folder / "dog.toml").write_text('labels = "dogs.txt"\n')
    with pytest.raises(InvalidArgument, match=r"dogs\.txt"):
        find_model(folder / "dog.onnx")
    (folder / "dogs.txt").write_text("poodle\n")
    found = find_model(folder / "dog.onnx")
    assert [file.name for file in found.files] == ["dog.onnx", "dog.onnx.data", "parts/v", "model.toml", "dogs.txt"]
    assert found.notes == []
    (folder / "preprocessor_config.json").write_text("{}")
    assert "deploy the folder" in find_model(folder / "dog.onnx").notes[0]


def test_a_missing_data_file_is_named(folder: Path) -> None:
    (folder / "parts" / "v").unlink()
    with pytest.raises(InvalidArgument, match=r"keeps its weights in parts/v, which is not in"):
        find_model(folder)


def test_a_model_that_keeps_weights_outside_its_folder_is_refused(tmp_path: Path) -> None:
    onnx.save(onnx_model([weight("w", "../weights")]), str(tmp_path / "dog.onnx"))
    with pytest.raises(InvalidArgument, match="outside its own folder"):
        find_model(tmp_path)


def test_a_folder_gives_its_model_and_configs_but_no_other_weights(folder: Path) -> None:
    (folder / "dog.toml").write_text("")
    assert names(folder) == ["dog.onnx", "dog.onnx.data", "parts/v", "model.toml", "config.json"]
    (folder / "model.toml").write_text("top_k = 0")
    assert find_model(folder).files[3].path == folder / "model.toml"
    assert names(folder) == ["dog.onnx", "dog.onnx.data", "parts/v", "model.toml", "config.json"]
    (folder / "cat.onnx").write_bytes(b"x")
    with pytest.raises(InvalidArgument, match=r"has 2 models, cat\.onnx, dog\.onnx: deploy one of these files"):
        find_model(folder)
    (folder / "onnx").mkdir()
    onnx.save(onnx_model([weight("w", "model.onnx_data")]), str(folder / "onnx" / "model.onnx"))
    (folder / "onnx" / "model.onnx_data").write_bytes(b"x")
    assert names(folder) == ["model.onnx", "model.onnx_data", "model.toml", "config.json"]
    (folder / "model.onnx").write_bytes(b"x")
    assert find_model(folder).files[0].path == folder / "model.onnx"


def test_a_worker_can_tell_the_model_from_its_data(tmp_path: Path) -> None:
    """It loads model.onnx, or the only file that ends in .onnx."""
    onnx.save(onnx_model([weight("w", "weights.onnx")]), str(tmp_path / "Dog.ONNX"))
    with pytest.raises(InvalidArgument, match=r"weights\.onnx"):
        find_model(tmp_path / "Dog.ONNX")
    (tmp_path / "weights.onnx").write_bytes(b"x")
    assert names(tmp_path / "Dog.ONNX") == ["model.onnx", "weights.onnx"]
    onnx.save(onnx_model([weight("w")]), str(tmp_path / "Dog.ONNX"))
    assert names(tmp_path / "Dog.ONNX") == ["Dog.onnx"]


@pytest.mark.parametrize(
    ("name", "how"),
    [
        ("model.tflite", "tf2onnx"),
        ("model.ckpt", "put a model.py"),
        ("model.safetensors", "save_pretrained"),
        ("model.gguf", "not a GGUF file"),
        ("notes.txt", "known kind"),
    ],
)
def test_models_of_other_kinds_are_refused_with_the_way_out(tmp_path: Path, name: str, how: str) -> None:
    (tmp_path / name).write_bytes(b"x")
    for path in (tmp_path, tmp_path / name):
        with pytest.raises(InvalidArgument, match=how):
            find_model(path)


def test_all_files_of_a_model_are_deployed_and_their_sizes_said(folder: Path) -> None:
    fake = FakeCluster()
    fake.world.model_story = [model("dog")]
    told: list[str] = []
    play(fake, lambda cluster: cluster.deploy("dog", folder / "dog.onnx", told=told.append))
    (request,) = fake.world.asked("model.deploy")
    assert [file.path for file in request.files] == ["dog.onnx", "dog.onnx.data", "parts/v"]
    for file in request.files:
        assert fake.world.newest(file.name).content == (folder / file.path).read_bytes()
    assert "dog.onnx.data (1 kB)" in told[0]


def test_a_deploy_that_fails_half_way_leaves_no_files(folder: Path) -> None:
    fake = FakeCluster()
    puts = 0

    def full(node: str, method: str) -> IdunnoError | None:
        nonlocal puts
        puts += method == "file.put-small"
        return Exhausted("the disks are full") if method == "file.put-small" and puts > 2 else None

    fake.world.trouble = full
    with pytest.raises(Exhausted):
        play(fake, lambda cluster: cluster.deploy("dog", folder))
    assert (puts > 2, fake.world.files) == (True, {})


@pytest.mark.real_time
async def test_a_deploy_that_is_interrupted_leaves_no_files(folder: Path) -> None:
    fake = FakeCluster()

    async with await fake.connect() as cluster:
        stored = asyncio.Event()
        fake.world.after = lambda method: stored.set()
        never = asyncio.Event()

        async def hold(method: str) -> None:
            if method == "file.put-small" and len(fake.world.files) > 1:
                await never.wait()

        fake.world.hold = hold
        deploying = asyncio.create_task(cluster.deploy("dog", folder))
        await stored.wait()
        deploying.cancel()
        with pytest.raises(asyncio.CancelledError):
            await deploying
    assert fake.world.files == {}


# -- the contract ----------------------------------------------------------------------------------

SIGNATURE = Signature(
    kind="onnx",
    inputs=(TensorSpec("x", "float32", (None, 3, 8, 8), 0, "picture"),),
    outputs=(TensorSpec("y", "float32", (None,), 0),),
    batched=False,
    why="the answers of two queries differ when they run together",
    picture=ImagePreprocessing(scale=1 / 255),
    sources={"picture": DEFAULT},
)


def test_a_models_signature_is_read_with_its_state() -> None:
    fake = FakeCluster()
    fake.world.models["dog"] = model("dog", version=2)
    with pytest.raises(NotFound, match=r"dog version 2 .* not known yet"):
        play(fake, lambda cluster: cluster.signature("dog"))
    for version in (1, 2):
        fake.world.put(signature_name("dog", version), encode(msgspec.structs.replace(SIGNATURE, top_k=version)))
    found = play(fake, lambda cluster: cluster.signature("dog"))
    assert (found.model, found.version, found.state, found.versions) == ("dog", 2, "deployed", [1, 2])
    assert (found.inputs, found.top_k, found.image) == (SIGNATURE.inputs, 2, SIGNATURE.image)
    assert dataclasses.asdict(found)["inputs"][0]["meaning"] == "picture"


def test_a_deploy_tells_what_the_user_must_know(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeCluster()
    fake.world.put(signature_name("dog", 1), encode(SIGNATURE))
    fake.world.model_story = [model("dog")]
    play(fake, lambda cluster: cluster.deploy("dog", folder))
    assert "one row at a time: the answers of two queries differ" in caplog.text


def test_a_name_of_the_hub_without_its_prefix_is_a_missing_path() -> None:
    with pytest.raises(FileNotFoundError, match="write hf:org/name"):
        play(FakeCluster(), lambda cluster: cluster.deploy("dog", "org/name"))


def test_a_setting_that_old_workers_would_ignore_waits_for_the_upgrade(folder: Path, monkeypatch) -> None:
    check = AsyncMock(side_effect=Incompatible("not upgraded"))
    monkeypatch.setattr("idunno.client.connection.base.Base._check_upgraded", check)
    (folder / "dog.toml").write_text("[image]\ncrop = 8")
    assert find_model(folder / "dog.onnx").run_files.toml.machine_version == 0
    (folder / "dog.toml").write_text("[image]\nlike_pillow = true")
    with pytest.raises(Incompatible):
        play(FakeCluster(), lambda cluster: cluster.deploy("dog", folder / "dog.onnx"))
    assert check.call_args.args[0] == 12
