"""A declared folder is the same on its secondary, with modes and hard links, also if the app
changes it during a fill and through files that have lost their names."""

import os
import random
import shutil
from contextlib import ExitStack, suppress

import pytest

from idunno.sandbox.fuse import protocol, system_calls
from tests.unit.sandbox.fuse.mounts import private_mounts
from tests.unit.sandbox.kept.node import Node
from tests.unit.sandbox.secondary.ends import tree
from tests.unit.sandbox.secondary.pair import Pair

PUNCH_HOLE = 3


def change(chance, top, opened):
    """One random change, which may be impossible. `opened`: descriptors that stay open."""

    def path():
        return top.joinpath(*chance.choices("abc", k=chance.choice([1, 1, 2, 2, 3])))

    def offset():
        return chance.choice([0, 7, 300_000, 900_000])

    def write():
        os.pwrite(chance.choice(opened), chance.randbytes(chance.choice([5, 5, 600_000])), offset())

    def reopen():
        opened.append(os.open(path(), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | chance.choice([0, os.O_TRUNC])))
        if len(opened) > 4:
            os.close(opened.pop(0))
        os.pwrite(opened[-1], b"new", 0)

    def exchange():
        with ExitStack() as held:
            places = []
            for one in (path(), path()):
                places += [os.open(one.parent, os.O_PATH), one.name]
                held.callback(os.close, places[-2])
            system_calls.rename(*places, protocol.EXCHANGE)

    steps = [
        *[reopen, write, exchange, lambda: path().mkdir(), lambda: path().replace(path())] * 2,
        lambda: os.ftruncate(chance.choice(opened), offset()),
        lambda: system_calls.allocate(chance.choice(opened), chance.choice([0, PUNCH_HOLE]), offset(), 5_000),
        lambda: os.chmod(chance.choice([path(), *opened]), chance.choice([0o700, 0o755, 0o500])),
        lambda: os.link(path(), path(), follow_symlinks=False),
        lambda: os.link(f"/proc/self/fd/{chance.choice(opened)}", path(), follow_symlinks=True),
        lambda: path().symlink_to("nowhere"),
        lambda: path().unlink(),
        lambda: chance.random() < 0.3 and shutil.rmtree(path()),
    ]
    with suppress(OSError):
        chance.choice(steps)()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3, 3 + int(os.environ.get("SEEDS", "2"))))
def test_the_secondary_has_the_same_folder_after_random_changes(tmp_path, seed):
    chance = random.Random(seed)
    with private_mounts(), ExitStack() as held:
        pair = Pair(Node(tmp_path), held)
        app = pair.node.sandbox({"app.py": "code"})
        pair.start_sandbox(app)
        held.callback(pair.unmount)
        pair.loaded(app)
        opened = [os.open(pair.declared / "a", os.O_RDWR | os.O_CREAT)]
        held.callback(lambda: list(map(os.close, opened)))
        for turn in range(6):
            if turn % 2 == 0:
                pair.begin_fill()
            for _ in range(80):
                change(chance, pair.declared, opened)
            pair.stored()
            assert tree(pair.secondary) == tree(pair.node.top)
