"""The use of an engine, for which scripts stand in."""

from __future__ import annotations

import asyncio
import gzip
import json
import os
import tempfile
from base64 import b64encode
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import InvalidArgument, ModelFailed, Unavailable
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import BuiltImages, Engine, find_engine
from idunno.client.containers.images import ImageMaker
from idunno.client.containers.podman_store import read_store
from idunno.client.containers.processes import run_command
from idunno.client.containers.progress import REMINDER_S, Progress
from idunno.client.containers.saving import save_new
from idunno.client.containers.scratch import remove_abandoned, scratch_folder
from idunno.client.deploy.waiting import explain_failure
from idunno.models.images.archive import read_archive
from idunno.models.images.config import RunConfig
from idunno.models.kinds import FoundModel
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.support.samples.saved_images import OciArchive, layer, sha


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Makes these scripts the only programs."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("IDUNNO_ENGINE", raising=False)
    return lambda **scripts: write_files(tmp_path, {name: f"#!/bin/sh\n{text}" for name, text in scripts.items()})


@pytest.mark.real_time
async def test_a_client_without_its_daemon_is_no_engine(install):
    install(docker="echo Cannot connect; exit 1")
    with pytest.raises(Unavailable, match=r"podman is not installed.*Cannot connect.*install .*podman"):
        await find_engine()


@pytest.mark.real_time
async def test_the_first_engine_that_works_is_used_unless_one_is_chosen(install, monkeypatch):
    install(podman="exit 125", docker="echo a warning; echo answer=linux/arm64")
    assert await find_engine() == Engine("docker", "linux/arm64")
    install(podman="echo answer=linux/amd64")
    assert (await find_engine()).name == "podman"
    monkeypatch.setenv("IDUNNO_ENGINE", "docker")
    assert (await find_engine()).name == "docker"


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("reported", "archive"), [(300, 300), (100, 100), (400, 100)], ids=["unpacked", "packed", "both"]
)
async def test_dockers_size_is_that_of_the_archive_whatever_its_store_counts(install, reported, archive):
    install(docker=f'[ "$1" = history ] && printf "answer=%s\\n" 200 0 100 || echo answer={reported}')
    assert await Engine("docker", "linux/amd64").size("image") == archive


@pytest.mark.real_time
async def test_a_failed_build_has_its_last_lines_without_passwords(install):
    install(podman='echo "$@"; echo https://me:hunter2@index/; printf "exec format error"; exit 1')
    with pytest.raises(InvalidArgument, match=r"(?s)--platform linux/amd64.*//\*\*\*@index.*qemu-user-static"):
        await Engine("podman", "linux/arm64").build(BuiltImages("tag"), ["."], "linux/amd64", Deadline(60, 60), print)


@pytest.mark.real_time
async def test_a_command_ends_at_its_deadline_or_with_its_caller():
    words = ["sh", "-c", "echo $$; exec sleep 600"]
    with pytest.raises(Unavailable, match="give a longer timeout"):
        await run_command(words, Deadline(0.05, 60))
    printed = asyncio.Future()
    task = asyncio.create_task(run_command(words, Deadline(60, 60), printed.set_result))
    pid = int(await printed)
    task.cancel()
    await asyncio.wait([task])
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_a_script_sees_the_steps_and_a_sign_of_life():
    told = []
    with Progress(told.append).phase("building") as on_line:
        for line in ("STEP 2/3: RUN pip", "#5 [2/3] RUN pip", "Collecting torch"):
            on_line(line)
        await asyncio.sleep(REMINDER_S + 1)
    assert told == ["building", "  STEP 2/3: RUN pip", "  #5 [2/3] RUN pip", "  after 30 s: Collecting torch"]


@pytest.mark.real_time
@pytest.mark.parametrize("known", ["--load", "--label"])
async def test_docker_loads_the_image_if_it_knows_that_flag(install, known):
    install(docker=f'[ "$2" = --help ] && echo "  {known}  text" || echo "$@"')
    lines = []
    await Engine("docker", "linux/amd64").build(BuiltImages("t"), ["."], "linux/amd64", Deadline(60, 60), lines.append)
    assert ("--load" in lines[0]) == (known == "--load")


def test_only_the_folders_of_killed_deploys_are_removed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    write_files(tmp_path, dict.fromkeys(["idunno-image-a/lock", "idunno-image-a/b/c", "idunno-image-mine/a"], ""))
    (tmp_path / "idunno-image-a/b").chmod(0o555)
    with scratch_folder() as living:
        assert remove_abandoned() == ["idunno-image-a"]
        assert (living / "lock").exists()
    assert os.listdir(tmp_path) == ["idunno-image-mine"]


@pytest.mark.parametrize(("command", "is_told"), [("start --fast", True), ("serve --fast", False), ("", False)])
def test_a_failure_names_the_entry_point_that_a_command_has_replaced(command, is_told):
    error, image = ModelFailed("it has exited"), Mock(config=RunConfig(entrypoint=["serve"]))
    explain_failure(error, FoundModel("web", [], image=image), ProjectOptions(path="image:a", command=command))
    assert (f"`-- {command}`" in str(error)) == is_told


@pytest.mark.real_time
async def test_a_crash_under_emulation_leads_to_rosetta(install):
    install(podman="echo 'qemu: uncaught target signal 11 (Segmentation fault) - core dumped'; exit 139")
    with pytest.raises(InvalidArgument, match="Rosetta"):
        await Engine("podman", "linux/arm64").build(BuiltImages("tag"), ["."], "linux/amd64", Deadline(60, 60), print)


@pytest.mark.real_time
@pytest.mark.parametrize("pulled", [["amd64"], ["arm64", "amd64"], ["arm64"]])
async def test_only_the_archive_tells_an_images_platform(install, tmp_path, pulled):
    archive, told, check = OciArchive(), [], AsyncMock()
    (tmp_path / "docker.tar").write_bytes(archive.saved(*(archive.image([layer(a)], architecture=a) for a in pulled)))
    install(
        docker="""case "$*" in
        version*) echo answer=linux/arm64 ;;
        image*Architecture*) echo answer=sha256:abc / 1 ;;
        image*) echo answer=sha256:abc 1 ;;
        save*) [ "$2" = sha256:abc ] && /bin/cat "$0.tar" ;;
        esac"""
    )
    maker = ImageMaker("amd64", tmp_path, Progress(told.append), lambda seconds: Deadline(None, seconds), check)
    await maker.make(Mock(archive=None, build=None, reference="a/b"), AsyncExitStack())
    check.assert_awaited_once_with(pulled[-1])
    assert ("--platform linux/amd64" in told[-1]) == ("amd64" not in pulled)


@pytest.mark.real_time
@pytest.mark.parametrize(("size", "message"), [(65 * 10**9, "more than 64 GB"), (2000, "set TMPDIR")])
async def test_an_image_that_cannot_fit_is_not_exported(install, tmp_path, monkeypatch, size, message):
    monkeypatch.setattr("shutil.disk_usage", lambda path: Mock(free=1000))
    install(
        podman=f"""case "$*" in
        info*) echo answer=linux/amd64 ;;
        image*Size*) echo answer={size} ;;
        image*) echo answer=abc 1 ;;
        save*) exit 1 ;;
        esac"""
    )
    maker = ImageMaker("amd64", tmp_path, Progress(print), lambda seconds: Deadline(None, seconds), AsyncMock())
    with pytest.raises(InvalidArgument, match=message):
        await maker.make(Mock(archive=None, build=None, reference="a/b"), AsyncExitStack())


@pytest.mark.real_time
@pytest.mark.parametrize("compress", [bytes, lambda content: gzip.compress(content, mtime=0)])
async def test_an_export_omits_known_layers_and_keeps_their_metadata(install, tmp_path, compress):
    install(docker='/bin/cat "$0.tar"')
    base, known, path = layer("hub/models--a--b/"), {}, tmp_path / "image.tar"
    for code in (layer("old"), layer("new")):
        archive = OciArchive()
        (tmp_path / "docker.tar").write_bytes(archive.saved(archive.image([base, code], compress)))
        await save_new(Engine("docker", "linux/amd64"), "a", path, known, Deadline(60, 60))
        assert (compress(base) in path.read_bytes()) == (not known)
        image = read_archive(path, known=known)
        assert (image.size, image.has_hub_cache) == (len(base + code), True)
        known = {one.digest: one for one in image.layers}
    with image.open() as reader:
        assert b"".join(reader.pieces(image.layers[1])) == code
        with pytest.raises(InvalidArgument):
            reader.pieces(image.layers[0])


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("script", "name", "cause"),
    [("echo lost daemon >&2; exit 1", "a", "lost daemon"), ("echo no", "a", "damaged"), ("exit 1", "a/b", "TMPDIR")],
)
async def test_a_failed_export_names_its_cause(install, tmp_path, script, name, cause):
    install(docker=script)
    with pytest.raises(InvalidArgument, match=cause):
        await save_new(Engine("docker", "linux/amd64"), "a", tmp_path / name, {}, Deadline(60, 60))


@pytest.mark.real_time
async def test_podman_on_windows_exports_to_a_file(install, tmp_path, monkeypatch):
    install(podman='[ "$2" = --output ] && echo "$4" > "$3"')
    monkeypatch.setattr("idunno.client.containers.saving.sys", Mock(platform="win32"))
    await save_new(Engine("podman", "linux/amd64"), "a", tmp_path / "image.tar", {}, Deadline(60, 60))
    assert (tmp_path / "image.tar").read_text() == "a\n"


@pytest.mark.parametrize("is_gzip", [True, False])
def test_a_store_with_an_unknown_index_is_left_to_the_export(tmp_path, is_gzip):
    digest = f"sha256:{sha(b'')}"
    config = json.dumps({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [digest]}}).encode()
    key = b64encode(f"sha256:{sha(config)}".encode()).decode()
    files = {
        f"overlay-images/{sha(config)}/={key}": config,
        "overlay-layers/layers.json": json.dumps([{"id": "a", "diff-digest": digest, "diff-size": 0}]),
        "overlay-layers/a.tar-split.gz": gzip.compress(b"") if is_gzip else b"another format",
    }
    image = read_store(write_files(tmp_path, files), sha(config), [tmp_path / "overlay/a/diff"], {})
    assert (image is not None) == is_gzip
