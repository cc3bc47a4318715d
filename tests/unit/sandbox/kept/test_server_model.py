"""Random apps and versions, against a plain model of a server whose owner runs `git pull`."""

import os
import random
import shutil
from itertools import count

import pytest

from idunno.sandbox.kept import view
from idunno.sandbox.kept.names import parents_of
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.large_files import make_private
from tests.unit.sandbox.kept.node import FOLDER, LARGE, WORKING, read

pytestmark = pytest.mark.slow

NAMES = ["a", "b", "c", "_home", "_kept", ".idunno-deleted", os.fsdecode(b"\xff\n")]
LOANS = 5


class Server:
    """Its trees begin at the home. No two files have the same text, unless one was the other."""

    def __init__(self):
        self.kept, self.deleted = {}, set()

    def pull(self, version):
        self.version = version
        tree = dict(version)
        for path in sorted(self.deleted - self.kept.keys(), reverse=True):
            if not any(path in parents_of(other) for other in tree):
                tree.pop(path, None)
        kept_files = {path for path, text in self.kept.items() if text is not FOLDER}
        return {path: text for path, text in tree.items() if kept_files.isdisjoint(parents_of(path))} | self.kept

    def on_loaded(self, tree):
        has_converted = any(text is not FOLDER and tree.get(path) is FOLDER for path, text in self.kept.items())
        self._loaded = self.version if has_converted else tree
        self.deleted &= self.version.keys()

    def on_end(self, tree):
        lent_texts = set(self.kept.values()) - {FOLDER}

        def is_kept(path, text):
            is_lent = path in self.kept and (text is not FOLDER or self.kept[path] is FOLDER)
            return is_lent or text in lent_texts or self._loaded.get(path, "") != text

        kept = [path for path, text in tree.items() if is_kept(path, text)]
        self.kept = {one: tree[one] for path in kept for one in (path, *parents_of(path))}
        self.deleted |= (self.version.keys() & self._loaded.keys()) - tree.keys()


class App:
    def __init__(self, seed):
        self._random, self._numbers = random.Random(seed), count()
        self._shipped = {}

    def next_version(self):
        """Some files are new, changed or gone."""
        for _ in range(self._random.randint(0, 6)):
            path = self._path()
            self._shipped = {one: text for one, text in self._shipped.items() if not _overlap(one, path)}
            if self._random.random() < 0.8:
                self._shipped[path] = self._random.choice(["", "", LARGE]) + self._text()
        return self._shipped | {"app.py": "code"}

    def act(self, home, times):
        for _ in range(times):
            self._home = home
            operation = self._random.choice(
                [self._create, self._append, self._rewrite, self._delete, self._rename, self._make_folder, self._link]
            )
            operation()

    def _create(self):
        self._cleared().write_text(self._text())

    def _append(self):
        if (path := self._existing()) is not None:
            make_private(path, self._home, os.O_APPEND)
            if path.is_file() and not path.is_symlink():
                with path.open("a") as file:
                    file.write(self._text())

    def _rewrite(self):
        if (path := self._existing()) is not None and not path.is_dir():
            path.with_name("new").write_text(self._text())
            path.with_name("new").replace(path)

    def _delete(self):
        if (path := self._existing()) is not None:
            _remove(path)

    def _rename(self):
        target = self._cleared()
        if (path := self._existing()) is not None and not target.is_relative_to(path):
            shutil.move(path, target)

    def _make_folder(self):
        self._cleared().mkdir()

    def _link(self):
        self._cleared().symlink_to(f"/nowhere/{self._text()}")

    def _cleared(self):
        """A free path, whatever had to give way."""
        path = self._home / self._random.choice([WORKING, WORKING, ""])
        for name in self._path().split("/"):
            if not path.is_dir():
                _remove(path)
                path.mkdir()
            path /= name
        _remove(path)
        return path

    def _existing(self):
        paths = sorted(read(self._home).keys() - {WORKING, f"{WORKING}/app.py"})
        return self._home / self._random.choice(paths) if paths else None

    def _path(self):
        return "/".join(self._random.choices(NAMES, [6, 6, 3, 1, 1, 1, 1], k=self._random.randint(1, 3)))

    def _text(self):
        return f"<{next(self._numbers)}>"


def _overlap(one, other):
    return f"{one}/".startswith(f"{other}/") or f"{other}/".startswith(f"{one}/")


def _remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)


def in_home(version):
    tree = {f"{WORKING}/{path}": text for path, text in version.items()}
    return tree | {parent: FOLDER for path in tree for parent in parents_of(path)}


@pytest.mark.parametrize("seed", range(24))
def test_an_app_finds_its_files_as_on_a_server(node, seed):
    app, server = App(seed), Server()
    for number in range(LOANS):
        version = app.next_version()
        process = node.sandbox(version, has_loan=number > 0)
        if number:
            process.lend()
        assert read(process.root, follows_given=True) == server.pull(in_home(version))
        app.act(process.root, seed % 3)
        server.on_loaded(read(process.loaded().root, follows_given=True))
        if not number:
            process.take_over()
        app.act(process.root, 3)
        node.copy()  # it must have no effect
        app.act(process.root, 3)
        server.on_end(read(process.root, follows_given=True))
        during, size = node.copy(), view.sizes(node.volume).volume_bytes
        process.end()
        assert during == node.stored() == node.copy()
        assert size == pytest.approx(trees.stored_bytes(node.top), abs=12 * 4096)
