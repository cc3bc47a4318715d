"""Which shipped files an app's own ones hide, and how it gives those up."""

import io
import tarfile

import pytest

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.features.volumes.core.kept_paths import name_of, path_of
from idunno.models.images.config import RunConfig
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.names import Bases
from idunno.sandbox.volumes.layout import FILES
from idunno.sdfs.core.block_id import block_id
from idunno.worker.storage.helper import helper_for
from idunno.worker.volumes.conflicts import Shipped, find_conflicts, home_of, in_sandbox
from idunno.worker.volumes.layers import Archive, Reader

pytestmark = pytest.mark.real_time

BLOCK_BYTES = 700  # so that headers and contents span blocks
LONG = "d" * 120 + "/é" * 90


class Store:
    def __init__(self):
        self.blocks, self.fetched = {}, set()
        self.reader = Reader(self.fetch)

    async def fetch(self, block):
        self.fetched.add(block)
        return self.blocks[block]

    def file(self, path, content):
        pieces = [content[at : at + BLOCK_BYTES] for at in range(0, len(content), BLOCK_BYTES)]
        blocks = [Block(block_id(piece), len(piece)) for piece in pieces]
        self.blocks |= zip(blocks, pieces, strict=True)
        return ModelFile(path, path, 1, len(content), tuple(blocks))

    def folder(self, files, directory=""):
        return in_sandbox([self.file(path, text.encode()) for path, text in files.items()], directory)

    def layer(self, files, time=0, form=tarfile.PAX_FORMAT):
        """A tuple is a link."""
        with tarfile.open(fileobj=(content := io.BytesIO()), mode="w", format=form) as tar:
            for path, text in files.items():
                header = tarfile.TarInfo(path)
                header.mtime = time
                if isinstance(text, tuple):
                    header.type, header.linkname, text = *text, ""
                header.size = len(text)
                tar.addfile(header, io.BytesIO(text.encode()))
        return Archive(self.file("layer", content.getvalue()))


def image(*layers, working="app"):
    return Shipped(layers, Bases(working, "root", in_container=True))


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def volume(tmp_path):
    (folder := tmp_path / "volumes/m.1.1" / FILES).mkdir(parents=True)
    return folder.parent


def keep(volume, files, gone=()):
    for name, text in files.items():
        (volume / FILES / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / FILES / name).write_text(text)
    deleted.write(volume / FILES, gone)


def kept(volume):
    top = volume / FILES
    return {str(path.relative_to(top)) for path in top.rglob("[!.]*") if path.is_file()}


async def conflicts(volume, store, old, new, declared=()):
    async with helper_for(volume) as helper:
        return await find_conflicts(old, new, declared, helper, store.reader)


@pytest.mark.parametrize("runtime", ["sandbox", "pax", "gnu", "switch"])
async def test_a_conflict_is_a_change_by_both(volume, store, runtime):
    own = dict.fromkeys(
        ["both", "same-size", "only-app", "added", "removed", LONG, "declared/x", "file", "dir/x"], "app"
    )
    keep(volume, own | {"agreed": "new" * 500}, gone=["deleted", "deleted-alone"])
    before = {"both": "old", "same-size": "old", "only-app": "old" * 500, "removed": "old", "only-version": "old"}
    before |= {"agreed": "old", "deleted": "old", "deleted-alone": "old", "declared/x": "old"}
    after = dict.fromkeys(["both", "only-version", "added", "deleted", LONG, "declared/x", "file/x", "dir"], "newer")
    after |= {"same-size": "new", "only-app": "old" * 500, "agreed": "new" * 500, "deleted-alone": "old"}

    def built(files, time):
        form = tarfile.GNU_FORMAT if runtime == "gnu" else tarfile.PAX_FORMAT
        return image(store.layer({f"./app/{path}": text for path, text in files.items()}, time, form))

    old = store.folder(before) if runtime in ("sandbox", "switch") else built(before, 1)
    new = store.folder(after) if runtime == "sandbox" else built(after, 2)
    found = await conflicts(volume, store, old, new, ["declared"])
    assert set(found) == {"both", "same-size", "added", "deleted", LONG, "file", "dir"}
    assert await conflicts(volume, store, new, new) == []


async def test_names_follow_the_working_directory_and_the_home(volume, store):
    keep(volume, {"x": "app", "_home/y": "app", "_root/data/z": "app", "_kept/_working/once-declared": "app"})
    layer = store.layer({"app/x": "1", "srv/x": "2", "root/y": "1", "data/z": "1", "app/once-declared": "1"})
    found = await conflicts(volume, store, image(store.layer({})), image(layer))
    assert sorted(map(path_of, found)) == ["/data/z", "once-declared", "x", "~/y"]
    assert await conflicts(volume, store, image(layer), image(layer, working="srv")) == ["x"]
    assert await conflicts(volume, store, store.folder({"x": "1"}), store.folder({"x": "1", "a/x": "2"}, "a")) == ["x"]


async def test_the_topmost_layer_decides(volume, store):
    keep(volume, dict.fromkeys(["overridden", "whiteout", "dir/opaque", "dir/again", "hard", "soft", "back"], "app"))
    base = store.layer(
        {"app/overridden": "old", "app/hard": "old", "app/soft": (tarfile.SYMTYPE, "a"), "app/back": "old"}
    )
    middle = dict.fromkeys(["app/overridden", "app/whiteout", "app/dir/opaque", "app/target"], "new")
    middle |= {"app/hard": (tarfile.LNKTYPE, "app/target"), "app/soft": (tarfile.SYMTYPE, "b"), "app/back": "old"}
    top = {"app/overridden": "old", "app/.wh.whiteout": "", "app/dir/.wh..wh..opq": "", "app/dir/again": "new"}
    old, new = image(base, store.layer({"app/.wh.back": ""})), image(base, store.layer(middle), store.layer(top))
    assert await conflicts(volume, store, old, new) == ["back", "dir/again", "hard", "soft"]


async def test_shared_layers_and_the_contents_of_other_files_are_not_fetched(volume, store):
    keep(volume, {"notes.csv": "app"})
    base, weights = store.layer({"usr/bin/python": "base"}, time=5), "".join(map(str, range(20_000)))
    old, new = (store.layer({"app/weights": weights, "app/notes.csv": text}, len(text)) for text in ("old", "newer"))
    assert await conflicts(volume, store, image(base, old), image(base, new)) == ["notes.csv"]
    assert base.file.blocks[0] not in store.fetched
    assert len(store.fetched) < len(new.file.blocks) / 10


async def test_more_conflicts_than_fit_into_one_response(volume, store):
    names = [f"{'é' * 100}/{'é' * 100}{number}" for number in range(600)]
    keep(volume, {}, gone=names)
    found = await conflicts(volume, store, store.folder({}), store.folder(dict.fromkeys(names, "new")))
    assert found == sorted(names)


async def test_a_damaged_layer_is_an_error(volume, store):
    with pytest.raises(InvalidArgument):
        await conflicts(volume, store, image(), image(Archive(store.file("layer", b"no tar file" * 100))))


async def test_the_home_of_an_image(store):
    layers = [store.layer({"etc/passwd": "root:x:0:0::/root:/bin/sh\nweb:x:33:33::/var/www:/bin/sh\n"})]
    configs = [RunConfig(), RunConfig(user="33:1"), RunConfig(user="web", env=["HOME=/h/"]), RunConfig(user="7")]
    assert [await home_of(layers, one, store.reader) for one in configs] == ["root", "var/www", "h", None]


async def test_a_reset_takes_whole_stores_and_nothing_else(volume, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").write_text("not the app's")
    stays = {"app.db2", "index2/x", "docs/new", "other.db", "other.db-wal"}
    goes = {"app.db", "app.db-wal", "index/a/b", "_home/.store/x", "_kept/_working/old"}
    keep(volume, dict.fromkeys(stays | goes, "app"), gone=["docs", "docs/a", "docs/b", "index/shipped", "app.db"])
    (volume / FILES / "link").symlink_to(outside)
    names = list(map(name_of, ["./app.db", "index/", "~/.store", "old", "docs/a", "link"]))
    async with helper_for(volume) as helper:
        assert await helper.call("plan_reset", names, 100) == [[], [*names, "app.db-wal"], 7]
        unknown = ["app", "link/file", ".idunno-deleted", "docs/c"]
        assert (await helper.call("plan_reset", [*names, *unknown], 100))[0] == unknown
        for _ in range(2):  # as after a crash
            await helper.call("reset", names)
    assert kept(volume) == stays
    assert deleted.read(volume / FILES) == {"docs/b"}
    assert not (volume / FILES / "index").exists()
    assert not (volume / FILES / "link").is_symlink()
    assert (outside / "file").exists()
