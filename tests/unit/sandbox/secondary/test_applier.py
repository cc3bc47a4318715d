"""The applier against a plain folder, and against records that no sender would write."""

import errno
import os
import random
import shutil
import stat
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import Corrupt
from idunno.sandbox.secondary import applier as applier_module
from idunno.sandbox.secondary import records
from idunno.sandbox.secondary.applier import Applier
from idunno.sandbox.secondary.disk import Disk
from idunno.sandbox.secondary.records import FILE, FOLDER, HARD_LINK, REMOVE, RENAME, RESIZE, STATUS, SYMLINK, WRITE
from idunno.sandbox.volumes.layout import FILES, TRASH
from tests.unit.sandbox.secondary.ends import WAIT_S, record, status, tree


@contextmanager
def applying(folder, root_id=None, reserve_bytes=0):
    (folder / FILES).mkdir(parents=True)
    with closing(Disk(folder, reserve_bytes)) as disk, closing(Applier(disk, root_id)) as applier:
        yield lambda *fields: applier.apply(memoryview(record(*fields)))


@given(st.lists(st.tuples(st.integers(0, 255), st.binary(), st.integers(0, 2**63 - 1), st.binary())))
def test_records_come_back_as_they_were_packed(fields):
    batch = memoryview(b"".join(record(*one) for one in fields))
    assert [(*rest, bytes(data)) for *rest, data in records.parsed(batch)] == fields


@given(st.binary(min_size=1, max_size=60))
def test_any_bytes_are_records_or_corrupt(data):
    with suppress(Corrupt):
        assert b"".join(record(*rest, bytes(part)) for *rest, part in records.parsed(memoryview(data))) == data


@pytest.mark.parametrize("modified_ns", [-1, 0, 2**63 + 5])
def test_a_status_has_any_time(modified_ns):
    packed = status(0o640, user=1_007, modified_ns=modified_ns, root_id=1_000)
    assert records.unpacked_status(memoryview(packed)) == (0o640, 7, 7, modified_ns)


def _clear(path):
    if path.is_dir(follow_symlinks=False):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _change(top, rng):
    """Make a random change in a plain folder, and return its record; None if it made none."""
    kinds = {name: mode for name, (mode, _, _) in tree(top).items()}
    folder = rng.choice([name for name, mode in kinds.items() if stat.S_ISDIR(mode)])
    new, old = os.path.join(folder, rng.choice(["a", "ab", "b", "\udcff"])), rng.choice(list(kinds))
    new_name, old_name, mode = os.fsencode(new), os.fsencode(old), rng.choice([0o700, 0o755, 0o770])
    is_file, is_apart = stat.S_ISREG(kinds[old]), old and not f"{old}/".startswith(f"{new}/")
    operation, number = rng.choice([*range(FOLDER, RENAME + 1), FOLDER, FILE, WRITE, WRITE]), rng.randrange(50)
    if operation in (FOLDER, FILE):
        if operation == FILE or not stat.S_ISDIR(kinds.get(new, 0)):
            _clear(top / new)
            (top / new).touch() if operation == FILE else (top / new).mkdir()
        (top / new).chmod(mode)
        return operation, new_name, 0, status(mode)
    if operation == SYMLINK:
        _clear(top / new)
        (top / new).symlink_to(old or "..")
        return SYMLINK, new_name, 0, status() + (old_name or b"..")
    if operation == HARD_LINK and is_apart and not stat.S_ISDIR(kinds[old]):
        _clear(top / new)
        os.link(top / old, top / new, follow_symlinks=False)
        return HARD_LINK, new_name, 0, old_name
    if operation == RENAME and is_apart and not new.startswith(f"{old}/"):
        _clear(top / new)
        (top / old).rename(top / new)
        return RENAME, new_name, 0, old_name
    if operation == WRITE and is_file:
        with (top / old).open("r+b") as file:
            os.pwrite(file.fileno(), data := rng.randbytes(9), number)
        return WRITE, old_name, number, data
    if operation == RESIZE and is_file:
        os.truncate(top / old, number)
        return RESIZE, old_name, number
    if operation == STATUS and not stat.S_ISLNK(kinds[old]):
        (top / old).chmod(mode)
        return STATUS, old_name, 0, status(mode)
    if operation == REMOVE:
        _clear(top / new)
        return REMOVE, new_name
    return None


@pytest.mark.parametrize("seed", range(6))
def test_it_follows_a_plain_folder_through_random_changes(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(applier_module, "DESCRIPTORS_MAX", [1, 200][seed % 2])
    rng, plain = random.Random(seed), tmp_path / "plain"
    plain.mkdir()
    with applying(tmp_path / "secondary") as apply:
        for _ in range(300):
            if fields := _change(plain, rng):
                apply(*fields)
                assert tree(tmp_path / "secondary" / FILES) == tree(plain), fields


@pytest.mark.slow
def test_no_record_reaches_outside_the_folder(tmp_path):
    outside = tmp_path / "outside"
    (outside / "inner").mkdir(parents=True)
    (outside / "secret").write_text("secret")
    before = tree(outside), [(outside / name).stat()[1:] for name in ("", "inner", "secret")]
    names = [b"", b".", b"..", b"../../outside/secret", os.fsencode(outside / "secret"), b"a\0b", b"new", b"to-file"]
    names += [b"to-folder", b"to-folder/", b"to-folder/.", b"to-folder/secret", b"to-folder/inner/new", b"./new"]
    datas = [status(0o777), status() + b"new", *names]
    with applying(tmp_path / "secondary") as apply:
        for operation in range(RENAME + 2):
            for name in names:
                for data in datas:
                    apply(SYMLINK, b"to-file", 0, status() + os.fsencode(outside / "secret"))
                    apply(SYMLINK, b"to-folder", 0, status() + os.fsencode(outside))
                    for fields in [(operation, name, 0, data), (WRITE, name, 0, b"x")]:
                        with suppress(Corrupt, OSError):
                            apply(*fields)
    assert (tree(outside), [(outside / name).stat()[1:] for name in ("", "inner", "secret")]) == before
    assert {path.name for path in (tmp_path / "secondary").iterdir()} == {FILES, TRASH}


@pytest.mark.parametrize(
    "fields",
    [
        (0, b"a"),
        (FILE, b"a", 0, status()[:-1]),
        (FILE, b"a", 0, b"\xff" * 2 + status()[2:]),
        (FILE, b"a", 0, status(user=2**40, root_id=0)),
        (FILE, b"a" * 5_000, 0, status()),
        (SYMLINK, b"a", 0, status() + b"a\0"),
        (WRITE, b"a", -1, b"x"),
        (REMOVE, b""),
        (REMOVE, b"a//b"),
    ],
    ids=lambda fields: str(fields[0]),
)
def test_invalid_records_are_corrupt(tmp_path, fields):
    with applying(tmp_path) as apply, pytest.raises(Corrupt):
        apply(*fields)


def test_owners_and_times_are_set_and_nothing_runs_as_another_user(tmp_path):
    with applying(tmp_path, root_id=100_000) as apply:
        apply(FILE, b"theirs", 0, status(0o6750, user=5_070, root_id=5_000, modified_ns=123))
        apply(FILE, b"ours", 0, status(0o6750, user=5_070, root_id=5_000))
        apply(STATUS, b"ours", 0, status(0o6750))
    theirs, ours = (tmp_path / FILES / "theirs").stat(), (tmp_path / FILES / "ours").stat()
    assert (theirs.st_uid, theirs.st_gid, stat.S_IMODE(theirs.st_mode)) == (100_070, 100_070, 0o2750)
    assert theirs.st_mtime_ns == 123
    assert (ours.st_uid, stat.S_IMODE(ours.st_mode)) == (os.geteuid(), 0o750)


_WITHOUT_ROOT = """
import os, sys
from idunno.sandbox.child.confine import confine_files
from idunno.sandbox.secondary.applier import Applier
from idunno.sandbox.secondary import applier, disk
applier.DESCRIPTORS_MAX = 0
confine_files(["."])
os.setuid(65534)
own = disk.Disk(".", 0)
Applier(own, None).apply(memoryview(sys.stdin.buffer.read()))
own._removal.end()
own._removal.is_ended = False
own._empty_trash()
"""


def test_a_node_without_root_changes_what_its_owner_may_not(tmp_path):
    (tmp_path / FILES).mkdir()
    for path in (tmp_path, tmp_path / FILES):
        os.chown(path, 65534, 65534)
    changes = [
        (STATUS, b"", 0, status(0o500)),
        *((FOLDER, name, 0, status(0)) for name in (b"a", b"a/b", b"c", b"c/d", b"c/d/e")),
        (FILE, b"a/b/file", 0, status(0o400)),
        (WRITE, b"a/b/file", 0, b"data"),
        (RESIZE, b"a/b/file", 3),
        (HARD_LINK, b"c/d/e/link", 0, b"a/b/file"),
        (RENAME, b"moved", 0, b"a/b"),
        (STATUS, b"moved/file", 0, status(0)),
        (REMOVE, b"c"),
    ]
    batch = b"".join(record(*fields) for fields in changes)
    subprocess.run([sys.executable, "-c", _WITHOUT_ROOT], input=batch, cwd=tmp_path, check=True, timeout=WAIT_S)
    assert {name: (stat.S_IMODE(mode), content) for name, (mode, content, _) in tree(tmp_path / FILES).items()} == {
        "": (0o500, None),
        "a": (0, None),
        "moved": (0, None),
        "moved/file": (0, b"dat"),
    }
    assert not any((tmp_path / TRASH).iterdir())


def test_a_deep_tree_is_removed_in_the_background_and_descriptors_are_bounded(tmp_path):
    before = len(os.listdir("/proc/self/fd"))
    with applying(tmp_path) as apply:
        apply(FOLDER, b"top", 0, status(0o700))
        for _ in range(1_200):  # deeper than any name could reach
            apply(FOLDER, b"new", 0, status(0o700))
            apply(RENAME, b"new/inner", 0, b"top")
            apply(RENAME, b"top", 0, b"new")
        for number in range(600):
            apply(FILE, b"top/%d" % number, 0, status())
        assert len(os.listdir("/proc/self/fd")) - before < 500
        apply(REMOVE, b"top")
        assert not any((tmp_path / FILES).iterdir())
        deadline_s = time.monotonic() + WAIT_S
        while any((tmp_path / TRASH).iterdir()):
            assert time.monotonic() < deadline_s
            time.sleep(0.01)


def test_it_leaves_the_reserve_of_the_disk(tmp_path):
    with (
        applying(tmp_path, reserve_bytes=2**60) as apply,
        pytest.raises(OSError, check=lambda e: e.errno == errno.ENOSPC),
    ):
        apply(FILE, b"a", 0, status())
    assert not any((tmp_path / FILES).iterdir())
