"""A worker's image store, with the real Podman."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from idunno.base.errors import ModelFailed, Unavailable
from idunno.coordinator.state_machine.schema.records import Block
from idunno.models.images.paths import layer_path
from idunno.sandbox.containers.podman import Podman, remove_all
from idunno.sdfs.client.download import Sink
from idunno.worker.hosting.model_code import Unresolvable
from tests.support.samples.saved_images import layer, sha
from tests.unit.worker.images.support import Worker, version_of

pytestmark = pytest.mark.core

BASE, OLD, NEW = layer("base"), layer("old"), layer("new")


@pytest.fixture
def worker(tmp_path: Path) -> Iterator[Worker]:
    yield Worker(tmp_path, Podman(tmp_path))
    remove_all(tmp_path)


def unpacked(directory: Path) -> list[str]:
    as_owner = ["podman", "unshare"] if os.geteuid() != 0 else []
    find = ["find", Podman(directory).images, "-path", "*/overlay/*/diff/*", "-printf", "%f\\n"]
    return sorted(subprocess.check_output([*as_owner, *find], text=True, timeout=60).split())


async def test_only_missing_layers_are_fetched_and_unused_ones_go(worker: Worker, tmp_path: Path) -> None:
    await worker.load(version_of(BASE, OLD))
    async with worker.held(version_of(BASE, NEW, OLD, NEW)):  # OLD on another parent
        assert set(worker.fetched[2:]) == {NEW}
        await worker.images.sweep()
        assert unpacked(tmp_path) == ["base", "new", "new", "old"]
    await worker.images.sweep()
    assert unpacked(tmp_path) == []


async def test_a_forged_layer_is_refused_although_podman_has_its_digest(worker: Worker, tmp_path: Path) -> None:
    async with worker.held(version_of(BASE)):
        with pytest.raises(Unresolvable):
            await worker.load(version_of(BASE, OLD) | {layer_path(sha(BASE)): NEW})
        assert unpacked(tmp_path) == ["base"]


@pytest.mark.parametrize("forged", [NEW, b""], ids=["other content", "empty"])
async def test_podman_unpacks_no_forged_layer(worker: Worker, tmp_path: Path, forged: bytes) -> None:
    with pytest.raises(Unresolvable):
        await worker.load(version_of(BASE, OLD) | {layer_path(sha(OLD)): forged})
    assert set(unpacked(tmp_path)) <= {"base"}
    await worker.images.sweep()
    assert unpacked(tmp_path) == []


async def test_a_failed_fetch_ends_the_load_with_its_error(
    worker: Worker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch = worker.fetch

    async def broken(blocks: Sequence[Block], sink: Sink, *, what: str, timeout_s: float) -> None:
        if sha(OLD)[:12] in what:
            await sink(0, OLD[:512])
            raise Unavailable("no node has the block")
        await fetch(blocks, sink, what=what, timeout_s=timeout_s)

    monkeypatch.setattr(worker, "fetch", broken)
    with pytest.raises(Unavailable):
        await worker.load(version_of(BASE, OLD, NEW))
    monkeypatch.undo()
    await worker.load(version_of(BASE, OLD, NEW))
    assert unpacked(tmp_path) == ["base", "new", "old"]


async def test_an_image_and_one_built_on_it_go_independently(worker: Worker, tmp_path: Path) -> None:
    step = {"created_by": "COPY", "created": "2020-01-01T00:00:00Z"}
    parent, child = version_of(BASE, history=[step]), version_of(BASE, NEW, history=[step, step])
    async with worker.held(parent):
        await worker.load(child)
        await worker.images.sweep()
        assert unpacked(tmp_path) == ["base"]
    async with worker.held(child):
        await worker.images.sweep()
        assert unpacked(tmp_path) == ["base", "new"]
    await worker.images.sweep()
    assert unpacked(tmp_path) == []


async def test_the_layers_of_an_unfinished_load_go_after_a_restart(worker: Worker, tmp_path: Path) -> None:
    with pytest.raises(ModelFailed):
        await worker.load(version_of(BASE, OLD, b"this is no tar file" * 100, NEW))
    assert unpacked(tmp_path) == ["base", "old"]
    worker.restart()
    await worker.images.sweep()
    assert unpacked(tmp_path) == []
    assert list(worker.folder.iterdir()) == []
