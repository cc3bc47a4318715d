from __future__ import annotations

import asyncio
import gzip
import json
import socket
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from idunno.base.errors import ModelFailed, NoRoom
from idunno.base.tasks import abandon
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.needs import Needs
from idunno.models.images.paths import config_path, layer_path
from idunno.models.kinds.files import ENTRY
from idunno.sandbox.containers.podman import Podman, Serve
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.images.store import ImageStore
from tests.support.samples.saved_images import config_of, layer, sha
from tests.support.state_machine import N1, block
from tests.unit.worker.images.support import Worker, version_of

pytestmark = pytest.mark.real_time

BASE, CODE, OTHER = layer("base"), layer("code"), layer("other")
VERSION = version_of(BASE, CODE)


class FakePodman(Podman):
    """Its disk is full when it has `capacity` images."""

    def __init__(self) -> None:
        self.layers: dict[str, list[str]] = {}  # by the image's id
        self.capacity = 100

    @property
    def ids(self) -> set[str]:
        return set(self.layers)

    async def pull(self, name: str, serve: Serve, *, timeout_s: float) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            serving = asyncio.ensure_future(serve(listener))
            pulling = asyncio.create_task(self._pull_from(listener.getsockname()[1], name))
            await asyncio.wait([serving, pulling], return_when=asyncio.FIRST_COMPLETED)
            await abandon(serving, pulling)
        (pulling if serving.cancelled() else serving).result()
        if not await self.free_bytes():
            await asyncio.Event().wait()

    async def _pull_from(self, port: int, name: str) -> None:
        manifest = json.loads(await get(port, f"/v2/{name}/manifests/latest"))
        digests = [one["digest"] for one in manifest["layers"]]
        for digest in digests:
            if not any(digest in present for present in self.layers.values()):
                assert "sha256:" + sha(await get(port, f"/v2/{name}/blobs/{digest}")) == digest
        self.layers[manifest["config"]["digest"].removeprefix("sha256:")] = digests

    async def run(self, arguments: Sequence[str], *, timeout_s: float = 0) -> str:
        if arguments[0] == "rmi":
            self.layers = {image: layers for image, layers in self.layers.items() if image not in arguments}
        return "\n".join(self.ids)

    async def free_bytes(self) -> int:
        return 10**12 if len(self.ids) < self.capacity else 0


async def get(port: int, path: str) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(f"GET {path} HTTP/1.1\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200") or f"Content-Length: {len(body)}\r\n".encode() not in head:
        raise ModelFailed(head.decode())
    return body


@pytest.fixture
def podman(monkeypatch: pytest.MonkeyPatch) -> FakePodman:
    fake = FakePodman()
    monkeypatch.setattr(ImageStore, "free_bytes", fake.free_bytes)
    monkeypatch.setattr("idunno.worker.images.store.sync_file_system", lambda folder: None)
    monkeypatch.setattr("idunno.worker.images.store.DISK_CHECK_S", 0.01)
    return fake


@pytest.fixture
def worker(tmp_path: Path, podman: FakePodman) -> Worker:
    return Worker(tmp_path, podman)


FORGED = {
    "only the id": ({ENTRY: VERSION[ENTRY]}, "is missing"),
    "no container": (VERSION | {ENTRY: b"{}"}, "not named"),
    "other configuration": (VERSION | {config_path(sha(config_of([BASE, CODE]))): config_of([BASE])}, "match its id"),
    "other layer in the same image": (VERSION | {layer_path(sha(CODE)): OTHER}, "match its digest"),
    "other layer in a new image": (version_of(CODE) | {layer_path(sha(CODE)): OTHER}, "match its digest"),
    "compressed": (version_of(gzip.compress(CODE)), "is compressed"),
    "other architecture": (version_of(BASE, architecture="s390x"), "for linux/s390x"),
    "a path as a digest": (version_of(BASE, rootfs={"diff_ids": ["sha256:../x"]}), "no SHA-256"),
}


@pytest.mark.parametrize("name", FORGED)
@pytest.mark.sampled
async def test_a_hand_made_version_gets_nothing_of_another_image(worker: Worker, podman: FakePodman, name: str) -> None:
    version, message = FORGED[name]
    async with worker.held(VERSION) as image:
        with pytest.raises(Unresolvable, match=message):
            await worker.load(version)
        await worker.images.sweep()
        assert podman.ids == {image}
        assert [path.stem for path in worker.folder.iterdir()] == [image]


async def test_concurrent_versions_fetch_each_layer_once(worker: Worker) -> None:
    await asyncio.gather(*map(worker.load, [VERSION, VERSION, version_of(BASE, OTHER, BASE)]))
    assert worker.fetched == [BASE, CODE, OTHER]


async def test_only_layers_that_nothing_needs_count_as_room_for_a_new_image(worker: Worker) -> None:
    await worker.load(version_of(BASE, OTHER))
    async with worker.held(VERSION):
        assert worker.images.digests() == {sha(BASE), sha(CODE), sha(OTHER)}
        assert [worker.images.removable_bytes("app", wanted) for wanted in ([], [sha(OTHER)])] == [len(OTHER), 0]


async def test_a_restart_keeps_only_the_images_of_versions_in_use(worker: Worker, podman: FakePodman) -> None:
    image = await worker.load(VERSION)
    await worker.load(version_of(OTHER))
    files = (ModelFile(config_path(image), "file", worker.world.put("file"), 10, (block("x"),)),)
    worker.world.do(c.Deploy("app", "web", files, 0, 0, 1_000, 0, 0, (N1,), needs=Needs(container="amd64")))
    worker.restart()
    await worker.images.sweep()
    assert podman.ids == {image}
    await worker.load(VERSION)
    assert worker.fetched == [BASE, CODE, OTHER]
    worker.world.do(c.Undeploy("app"))
    await worker.images.sweep()
    assert not podman.ids


async def test_a_restart_removes_the_layers_that_an_older_release_has_left(worker: Worker) -> None:
    (worker.folder / "layout" / "blobs").mkdir(parents=True)
    await worker.images.sweep()
    assert list(worker.folder.iterdir()) == []


async def test_a_deleted_store_is_filled_again(worker: Worker, podman: FakePodman) -> None:
    await worker.load(VERSION)
    podman.layers.clear()
    worker.restart()
    assert {await worker.load(VERSION)} == podman.ids


async def test_without_room_nothing_is_fetched_and_only_unheld_images_go(worker: Worker, podman: FakePodman) -> None:
    await worker.load(version_of(BASE))
    async with worker.held(VERSION) as image:
        podman.capacity = 1
        with pytest.raises(NoRoom, match="needs 1,074 MB of free disk space"):
            await worker.load(version_of(OTHER))
        assert (podman.ids, worker.fetched) == ({image}, [BASE, CODE])


async def test_a_load_that_fills_the_disk_is_ended_and_removed(worker: Worker, podman: FakePodman) -> None:
    podman.capacity = 1
    with pytest.raises(NoRoom, match="became full"):
        await worker.load(VERSION)
    await worker.images.sweep()
    assert (podman.ids, list(worker.folder.iterdir())) == (set(), [])


async def test_a_known_layer_above_a_new_one_needs_room_again(worker: Worker, podman: FakePodman) -> None:
    weights = bytes(10**6)
    async with worker.held(version_of(BASE, weights)):
        podman.capacity = 1
        with pytest.raises(NoRoom, match="needs 1,074 MB"):
            await worker.load(version_of(BASE, weights, CODE))
        with pytest.raises(NoRoom, match="needs 1,076 MB"):
            await worker.load(version_of(BASE, CODE, weights))
