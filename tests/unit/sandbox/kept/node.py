"""Does with a volume and the folders of its processes what a node does, without any process."""

import io
import os
import shutil
import time
from itertools import count
from pathlib import Path

from idunno.formats.volume_copies import DELETED_FILE, FILE
from idunno.sandbox.kept import baselines, deleted, lending, loans, taking, view
from idunno.sandbox.kept.layers import Layer
from idunno.sandbox.volumes import packing, parts, trees
from idunno.sandbox.volumes.links import link_paths

WORKING = "idunno-model"
FOLDER = None
"""In a tree, which has the text of each file, and `-> TARGET` for a link."""
LARGE = "large"
"""A shipped file whose text begins so is a link in the sandbox."""


def write(folder, tree):
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in tree.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if text is FOLDER:
            (folder / name).mkdir(exist_ok=True)
        else:
            (folder / name).write_bytes(text if isinstance(text, bytes) else os.fsencode(text))
    return folder


def read(folder, *, follows_given=False):
    tree = {}
    for parent, folders, names in os.walk(folder):
        for path in (Path(parent, name) for name in folders + names):
            name = str(path.relative_to(folder))
            if path.is_symlink() and not (follows_given and "/given/" in os.readlink(path)):
                tree[name] = f"-> {os.readlink(path)}"
            else:
                tree[name] = FOLDER if path.is_dir() else os.fsdecode(path.read_bytes())
    return tree


def files(tree):
    """Without folders and records."""
    return {name: text for name, text in tree.items() if text is not FOLDER and not name.startswith(".idunno-")}


class Node:
    def __init__(self, directory):
        self.directory, self._numbers = directory, count()
        self.volume = directory / "volumes/app.1.1"
        self.top = write(self.volume / "files", {})
        write(directory / "discarded", {})

    def sandbox(self, version, **options):
        return Sandbox(self, f"set-{next(self._numbers)}", version, **options)

    def container(self, *image, **options):
        return Container(self, f"set-{next(self._numbers)}", image, **options)

    def run(self, version, written=None, **options):
        """One whole loan. Returns what the app has found in its working directory."""
        app = self.sandbox(version, **options).start()
        found = files(read(app.working))
        write(app.working, written or {})
        app.end()
        return found

    def copy(self):
        """The tree that a copy made now restores."""
        entries = packing.entries(self.top, None, lambda top: view.walk(self.volume))
        content = ((entry, trees.pieces_of(found) if entry.kind == FILE else ()) for entry, found in entries)
        packed = b"".join(chunk for _, chunk in parts.chunks(content, parts.USUAL_BYTES_MIN))
        packing.unpack(io.BytesIO(packed), target := self.directory / f"copy-{next(self._numbers)}", None)
        return _without_empty_list(read(target))

    def stored(self):
        return _without_empty_list(read(self.top))

    def next_tick(self):
        """Real processes take longer than a tick of the file system's clock to start."""
        (clock := self.directory / "clock").touch()
        before_ns = clock.stat().st_mtime_ns
        while clock.stat().st_mtime_ns == before_ns:
            clock.touch()


def _without_empty_list(tree):
    return {name: text for name, text in tree.items() if (name, text) != (DELETED_FILE, "[]")}


class Process:
    """Without `has_loan`, it starts without the volume."""

    def __init__(self, node, name, folder, layer, *, paths=(), keeps=True, has_loan=True):
        self.node, self.name, self.folder, self.layer = node, name, folder, layer
        self.paths, self.keeps, self.has_loan = paths, keeps, has_loan
        self.loaded_ns = 0
        if has_loan:
            loans.begin_loan(node.volume, name, paths, keeps=keeps)
            node.next_tick()
        write(folder, {name: ""})
        layer.record(folder)

    def start(self, written_by_load=None):
        if self.has_loan:
            self.lend()
        write(self.working, written_by_load or {})
        return self.loaded()

    def loaded(self):
        baselines.after_load(self.folder, self.node.volume if self.has_loan else None)
        self.loaded_ns = time.time_ns()
        return self

    def exit(self):
        self.folder = self.folder.rename(self.node.directory / "discarded" / self.name)
        return self

    def take_over(self, paths=(), *, keeps=True):
        loans.begin_takeover(self.node.volume, self.name, paths, keeps=keeps)
        return self

    def take_back(self):
        assert taking.end_loan(self.node.volume, self.loaded_ns)
        return self

    def end(self):
        return self.exit().take_back()


class Sandbox(Process):
    def __init__(self, node, name, version, working=WORKING, **options):
        super().__init__(node, name, node.directory / "sandboxes/volume-app", Layer(working, ""), **options)
        self.root, given = self.folder / "own", write(self.folder / "given/0", version)
        self.working = self.root / working
        shutil.copytree(given, self.root / WORKING, copy_function=self._copy)
        baselines.before_load(self.folder)
        node.next_tick()

    @staticmethod
    def _copy(original, target):
        (os.symlink if Path(original).read_bytes().startswith(LARGE.encode()) else shutil.copyfile)(original, target)

    def lend(self):
        top, bases = self.node.top, self.layer.bases
        lending.gather(top, bases)
        links = link_paths(top, self.paths, self.working, self.root, [], deleted.read(top))
        declared = [str(link.relative_to(self.root)) for link in links]
        if self.keeps:
            lending.remove_hidden(lending.hidden(top, bases, declared, self.root), self.root)
            lending.lend(top, bases, declared, self.root)
        return self


class Container(Process):
    """Nothing is mounted, so a test writes into `root` what the overlay would. `image`: the trees
    of its layers, the topmost first."""

    def __init__(self, node, name, image, working="app", home="root", **options):
        lower = [str(write(node.directory / f"containers/images/{name}-{at}", tree)) for at, tree in enumerate(image)]
        layer = Layer(working, home, in_container=True, lower=lower)
        super().__init__(node, name, node.directory / "containers" / name, layer, **options)
        self.root = write(self.folder / "layers/1/diff", {"etc/mtab": ""})
        self.working, self.hidden = self.root / working, []
        baselines.Baseline().record(self.folder)

    def lend(self):
        top, bases, image = self.node.top, self.layer.bases, Path(self.layer.lower[0])
        lending.gather(top, bases)
        self.hidden = lending.hidden(top, bases, [], image)
        lending.lend(top, bases, [], self.root, image)
        return self

    def copy_up(self, path):
        original = Path(self.layer.lower[0], path)
        write((self.root / path).parent, {})
        return Path(shutil.copy2(original, self.root / path))
