"""A worker's unpacked archives of fetched files, and the views of them."""

from __future__ import annotations

import hashlib
import io
import tarfile
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.coordinator.state_machine.schema.names import private_directory
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.ipc.control import WORKING_FOLDER
from idunno.models.fetched.record import PROJECT, archive_path
from idunno.models.findings import Finding, Kind
from idunno.planner.runs.supplied import unfetched
from idunno.worker.core.process_spec import Fetched, ProcessSpec
from idunno.worker.environments import fetched_store
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.storage.fetched_view import SMALL_BYTES, add_view

pytestmark = pytest.mark.real_time
LARGE = bytes(SMALL_BYTES + 1)


class Worker:
    """A store, which has this object as its file client and its cluster."""

    def __init__(self, folder):
        self.folder, self.contents, self.reads, self.in_use = folder, {}, 0, []
        self.restart()

    def restart(self):
        self.store = fetched_store.FetchedStore(self.folder, self, self)

    def held(self, *files):
        return self.store.held(files, lambda step: None)

    def archive(self, members, length=None):
        """Bytes make a file, a string a symbolic link, and None a hard link."""
        with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as tar:
            for name, value in members.items():
                header = tarfile.TarInfo(name)
                if isinstance(value, bytes):
                    header.size = len(value)
                else:
                    header.type, header.linkname = (tarfile.SYMTYPE, value) if value else (tarfile.LNKTYPE, "a")
                tar.addfile(header, io.BytesIO(value) if header.size else None)
        content = buffer.getvalue()[:length]
        self.contents[digest := hashlib.sha256(content).hexdigest()] = content
        blocks = (Block(digest, len(content)),)
        return ModelFile(archive_path(digest), private_directory("m") + digest, 1, len(content), blocks)

    async def fetch(self, blocks, sink, **_):
        self.reads += 1
        await sink(0, self.contents[blocks[0].block])

    async def read(self, timeout_s):
        records = [SimpleNamespace(model="m", files=self.in_use)]
        registry = SimpleNamespace(all_versions=lambda: records)
        return SimpleNamespace(registry=registry, versions_in_use=lambda model: records)

    async def after_sweep(self):
        await self.store.sweep()
        return len(list(self.folder.iterdir()))


@pytest.fixture
def worker(tmp_path, monkeypatch):
    monkeypatch.setattr(fetched_store, "sync_file_system", lambda path: None)
    return Worker(tmp_path / "fetched")


async def test_an_archive_is_unpacked_once_and_stays_while_it_is_needed(worker):
    shared, own = worker.archive({"a": b"1"}), worker.archive({"b": b"2"})
    async with worker.held(shared), worker.held(shared, own):
        assert await worker.after_sweep() == 2
    worker.restart()
    worker.in_use = [shared]
    assert await worker.after_sweep() == 1
    async with worker.held(shared):
        assert worker.reads == 2
    worker.in_use = []
    assert await worker.after_sweep() == 0
    async with worker.held(shared):
        assert worker.reads == 3


async def test_a_digest_alone_does_not_give_another_versions_files(worker):
    async with worker.held(real := worker.archive({"a": b"1"})):
        with pytest.raises(Unresolvable, match="does not match its digest"):
            async with worker.held(replace(worker.archive({}), path=real.path)):
                pass


@pytest.mark.parametrize(
    ("members", "length"),
    [
        ({"../../../out": b"1"}, None),
        ({"link": "../out"}, None),
        ({"link": "/absolute"}, None),
        ({"a": b"1", "hard": None}, None),
        ({"a/" * 70 + "deep": b"1"}, None),
        ({"a" * 20_000: b"1"}, None),
        ({"a": LARGE}, 2_000),
        ({"a": b"1"}, 100),
    ],
)
async def test_a_bad_archive_is_refused_and_leaves_nothing(worker, tmp_path, members, length):
    with pytest.raises(Unresolvable, match="--fetch"):
        async with worker.held(worker.archive(members, length)):
            pass
    await worker.store.sweep()
    assert list(tmp_path.rglob("*")) == [worker.folder]


async def test_a_view_links_only_what_libraries_accept_and_keeps_the_projects_files(worker, tmp_path):
    home = tmp_path / "home"
    (home / WORKING_FOLDER).mkdir(parents=True)
    (home / WORKING_FOLDER / "own").write_bytes(b"new")
    files = {"blobs/weights": LARGE, "blobs/data": LARGE, "blobs/graph": b"\n\x08location\x12\x06m.data" + LARGE}
    files |= {"nltk_data/words": LARGE, f"{PROJECT}/own": b"old"}
    links = {"s/m.onnx": "../blobs/graph", "s/m.data": "../blobs/data", "s/m.bin": "../blobs/weights"}
    async with worker.held(worker.archive(files), worker.archive(links | {f"{PROJECT}/own/below": b""})) as fetched:
        add_view(fetched.folders, home, tmp_path / "given")
    await worker.store.sweep()
    assert [name for name in files if (home / name).is_symlink()] == ["blobs/weights"]
    assert (home / "s/m.bin").read_bytes() == LARGE
    assert (home / PROJECT / "own").read_bytes() == b"new"


def test_a_version_with_fetched_files_takes_no_spare():
    assert not ProcessSpec(fetched=Fetched((), {})).fits_spare


def test_a_fetched_file_is_not_reported_as_missing():
    warnings = [Finding(Kind.MISSING_FILE, "", "it is missing", subject=name) for name in ("./w/a.pt", "b.pt")]
    assert unfetched(warnings, [f"{PROJECT}/w/a.pt", f"{PROJECT}/ab.pt"]) == warnings[1:]
