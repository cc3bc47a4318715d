"""What random operations do not show: the layout, caches, the observer's calls, and the bounds."""

import errno
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from queue import SimpleQueue

import pytest

from idunno.sandbox.fuse import backing, contents, forgetting, notices, protocol
from idunno.sandbox.fuse.channel import Channel, send
from idunno.sandbox.fuse.observer import Observer
from tests.unit.sandbox.fuse.mounts import DEADLINE_S, mounted, private_mounts


class Recorder(Observer):
    def __init__(self):
        self.calls = []
        self.holds_syncs = False
        self.syncs = SimpleQueue()

    def on_write(self, file, offset, data):
        self.calls.append(("write", file.path, offset, bytes(data)))

    def on_resize(self, file, size, *, begins_rewrite):
        self.calls.append(("rewrite" if begins_rewrite else "resize", file.path, size))

    def on_close(self, file):
        self.calls.append(("close", file.path))

    def on_sync(self, file, done):
        self.syncs.put(done) if self.holds_syncs else done()


@pytest.fixture
def real(tmp_path):
    (tmp_path / "real").mkdir()
    return tmp_path / "real"


@pytest.fixture
def told():
    return Recorder()


@pytest.fixture
def mount_it(tmp_path, real, told):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(mounted(tmp_path / "mount", {"": real}, told, **options))


@pytest.fixture
def requests(monkeypatch):
    counts, receive = Counter(), Channel.receive

    def count(channel):
        if received := receive(channel):
            counts[received[0]] += 1
        return received

    monkeypatch.setattr(Channel, "receive", count)
    return counts


def wait_until(condition):
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def python(folder, code, start=subprocess.check_output):
    return start([sys.executable, "-I", "-S", "-c", f"import os; os.chdir({str(folder)!r})\n{code}"], text=True)


def error_of(function, *arguments):
    with pytest.raises(OSError) as caught:
        function(*arguments)
    return caught.value.errno


def count_descriptors():
    return len(os.listdir("/proc/self/fd"))


def test_only_exports_are_writable_and_files_move_between_them(tmp_path, real):
    (tmp_path / "other").mkdir()
    exports = {"a/files": real, "a/b/layer": tmp_path / "other"}
    with mounted(tmp_path / "mount", exports, mount_points=["a/code"]) as mount:
        top = mount.path / "a"
        assert sorted(os.listdir(top)) == ["b", "code", "files"]
        assert error_of((top / "code/new").touch) == errno.EROFS
        assert error_of(os.rename, top / "files", top / "moved") == errno.EROFS
        (top / "b/layer/upload").write_text("data")
        os.rename(top / "b/layer/upload", top / "files/kept")
        assert (top / "files/kept").stat().st_ino == (real / "kept").stat().st_ino
        assert os.statvfs(top).f_blocks == os.statvfs(real).f_blocks
    assert (real / "kept").read_text() == "data"


def test_changes_behind_the_mount_show_until_it_caches(mount_it, real):
    (real / "file").write_text("old")
    (real / "link").symlink_to("old")
    mount = mount_it(caches=False)

    def look():
        return sorted(os.listdir(mount.path)), (mount.path / "file").read_text(), os.readlink(mount.path / "link")

    assert look() == (["file", "link"], "old", "old")
    assert not (mount.path / "lent").exists()
    (real / "file").write_text("new")
    (real / "link").unlink()
    (real / "link").symlink_to("new")
    (real / "lent").touch()
    mount.call(mount.filesystem.begin_caching)
    assert look() == (["file", "lent", "link"], "new", "new")
    assert (mount.path / "lent").exists()


@pytest.mark.parametrize("swapped", ["folder", "folder/file"])
def test_a_link_in_the_backing_folder_is_not_followed(mount_it, real, tmp_path, swapped):
    for top in (real, tmp_path / "outside"):
        (top / "folder").mkdir(parents=True)
        (top / "folder/file").write_text("untouched")
    mount = mount_it()
    found = os.open(mount.path / "folder/file", os.O_PATH)
    mount.call(mount.filesystem.begin_caching)  # it closes the folders
    os.rename(real / swapped, real / "away")
    (real / swapped).symlink_to(tmp_path / "outside" / swapped)
    assert error_of(os.truncate, f"/proc/self/fd/{found}", 0) == errno.ESTALE
    os.close(found)
    assert (tmp_path / "outside/folder/file").read_text() == "untouched"


def test_no_device_and_no_capability_is_stored(mount_it):
    top = mount_it().path
    (top / "file").touch()
    assert error_of(os.mknod, top / "device", 0o20666, os.makedev(1, 3)) == errno.EPERM
    assert error_of(os.setxattr, top / "file", "security.other", b"x") == errno.EOPNOTSUPP


def test_a_hard_link_that_was_never_looked_up_shares_the_file(mount_it, real, told):
    (real / "known").write_text("old")
    os.link(real / "known", real / "other")
    top = mount_it().path
    with open(top / "known", "r+b", buffering=0) as file:
        (top / "known").unlink()
        file.write(b"n")
        assert (top / "other").read_text() == "nld"
        file.write(b"ew")
        assert (top / "other").read_text() == "new"
        assert [call[1] for call in told.calls] == [None, "other"]


def test_a_replaced_file_still_opens_for_a_caller_that_has_found_it(mount_it):
    top = mount_it().path
    (top / "file").write_text("old")
    found = os.open(top / "file", os.O_PATH)
    (top / "next").write_text("new")
    os.rename(top / "next", top / "file")
    with open(f"/proc/self/fd/{found}") as file:
        assert file.read() == "old"
    os.close(found)


def test_a_rewrite_begins_with_emptying_a_file_that_has_content(mount_it, told):
    mount = mount_it()
    for text in ("first", "second"):
        (mount.path / "file").write_text(text)
        mount.settle()
    with open(mount.path / "file", "r+b", buffering=0) as file:
        file.truncate(0)
        file.write(b"third")
        file.truncate(0)
    mount.settle()
    kinds = "write close rewrite write close rewrite write resize close"
    assert [call[0] for call in told.calls] == kinds.split()


def test_the_end_of_the_mount_closes_its_files(mount_it, told):
    mount = mount_it()
    file = os.open(mount.path / "file", os.O_WRONLY | os.O_CREAT)
    mount.call(mount.filesystem.close)
    assert told.calls == [("close", "file")]
    assert error_of(os.write, file, b"late") == errno.ENOTCONN
    assert error_of(os.close, file) == errno.ENOTCONN


def test_unmounting_ends_it(mount_it):
    mount = mount_it()
    subprocess.run(["umount", mount.path], check=True)
    assert mount.ended.wait(DEADLINE_S)


@pytest.mark.parametrize(
    "code",
    [
        "os.fsync(file)",
        "os.write(os.open('file', os.O_WRONLY | os.O_DSYNC), b'x')",
        "import mmap; os.write(os.open('file', os.O_WRONLY | os.O_DSYNC | os.O_DIRECT), mmap.mmap(-1, 4096))",
        "import mmap; mapped = mmap.mmap(file, 1); mapped[0] = 1; mapped.flush()",
        "os.fsync(os.open('.', os.O_RDONLY))",
    ],
)
def test_a_sync_waits_for_the_observer_while_others_go_on(mount_it, real, told, code):
    (real / "file").write_text("x")
    mount, told.holds_syncs = mount_it(), True
    with python(mount.path, f"file = os.open('file', os.O_RDWR); {code}", subprocess.Popen) as caller:
        done = told.syncs.get(timeout=DEADLINE_S)
        os.statvfs(mount.path)
        assert caller.poll() is None
        mount.call(done)
    assert caller.returncode == 0


def test_only_a_kill_ends_a_waiting_sync(mount_it, told, requests):
    mount, told.holds_syncs = mount_it(), True
    code = "import signal; signal.signal(signal.SIGTERM, print); os.fsync(os.open('file', os.O_CREAT))"
    caller = python(mount.path, code, subprocess.Popen)
    done = told.syncs.get(timeout=DEADLINE_S)
    caller.terminate()
    wait_until(lambda: requests[protocol.INTERRUPT])
    caller.kill()
    assert caller.wait(DEADLINE_S) == -signal.SIGKILL
    assert requests[protocol.FSYNC] == 1
    mount.call(done)


def test_the_disk_syncs_only_what_may_have_changed(mount_it, real, monkeypatch):
    (real / "file").touch()
    top, synced, fsync, fdatasync = mount_it().path, [], os.fsync, os.fdatasync
    monkeypatch.setattr(os, "fsync", lambda _: synced.append("all"))
    monkeypatch.setattr(os, "fdatasync", lambda _: synced.append("data"))
    with open(top / "file", "r+b", buffering=0) as file:
        for sync in (fdatasync, fdatasync, fsync, fsync, fdatasync):
            sync(file)
        assert synced == ["data", "all"]
        for change in (lambda: file.write(b"x"), lambda: file.truncate(0), lambda: os.rename(top / "file", top / "b")):
            change()
            fsync(file)
        assert len(synced) == 5


def test_a_failed_sync_is_reported_and_repeated(mount_it, monkeypatch):
    def fail(_):
        raise OSError(errno.EIO, "")

    fsync = os.fsync
    monkeypatch.setattr(os, "fsync", fail)
    with open(mount_it().path / "file", "w") as file:
        assert [error_of(fsync, file), error_of(fsync, file)] == [errno.EIO, errno.EIO]


def test_a_file_is_read_from_the_disk(mount_it, real):
    data = os.urandom(3_000_001)
    with open(real / "file", "wb", buffering=0) as file:
        file.write(data)
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 20_480, 0, os.POSIX_FADV_DONTNEED)
    assert (mount_it().path / "file").read_bytes() == data


def test_what_a_full_disk_refuses_does_not_stay_in_the_cache(tmp_path, real):
    with private_mounts():
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", real], check=True)
        with mounted(tmp_path / "mount", {"": real}) as mount, open(mount.path / "file", "w+b", buffering=0) as file:
            file.truncate(1 << 18)
            assert file.write(b"x" * (1 << 18)) == 1 << 16
            wait_until(lambda: (mount.path / "file").read_bytes() == (real / "file").read_bytes())


def test_a_warm_look_and_a_commit_need_no_other_requests(mount_it, requests):
    mount = mount_it(has_xattrs=False)
    code = """import sqlite3
db = sqlite3.connect('db', isolation_level=None)
db.executescript('pragma journal_mode = wal; pragma synchronous = normal; create table t(x)')
for _ in range(100):
    db.execute('insert into t values (1)'); db.execute('select * from t').fetchall()
    os.stat('db'); os.path.exists('missing'); os.listdir()
"""
    python(mount.path, code)
    assert requests.pop(protocol.WRITE) < 400
    assert max(requests.values()) < 30


def test_a_large_folder_is_listed_while_it_is_emptied(mount_it, real):
    for number in range(1500):
        (real / f"{number:040}").touch()
    mount = mount_it()
    before = count_descriptors()
    with os.scandir(mount.path) as listing:
        for found in listing:
            os.unlink(found)
    assert os.listdir(real) == []
    wait_until(lambda: count_descriptors() <= before)


def test_a_tree_deeper_than_the_open_folders(mount_it, real, monkeypatch):
    monkeypatch.setattr(backing, "FOLDERS_MAX", 2)
    top, before = mount_it().path, count_descriptors()
    for name in "ab":
        top.joinpath(*name * 20).mkdir(parents=True)
    os.rename(top.joinpath(*"a" * 19), top.joinpath(*"b" * 20, "moved"))
    assert real.joinpath(*"b" * 20, "moved/a").is_dir()
    assert count_descriptors() <= before + 2


def test_the_app_cannot_use_up_the_descriptors(mount_it, monkeypatch):
    monkeypatch.setattr(contents.resource, "getrlimit", lambda _: (400, 400))
    monkeypatch.setattr(contents.resource, "setrlimit", lambda *_: None)
    top = mount_it().path
    with ExitStack() as stack:
        opened = (stack.enter_context(open(top / str(number), "w")) for number in range(400))
        assert error_of(list, opened) == errno.ENFILE


@pytest.mark.parametrize("pruning_minor", [protocol.PRUNING_MINOR, 1000], ids=["this kernel", "an older one"])
def test_the_kernel_is_asked_to_forget(mount_it, real, monkeypatch, pruning_minor):
    monkeypatch.setattr(protocol, "PRUNING_MINOR", pruning_minor)
    monkeypatch.setattr(forgetting, "NODES_MAX", 160)
    monkeypatch.setattr(notices, "PENDING_MAX", 80)
    looked_up = threading.Event()  # no notice leaves before, as when their thread lags
    monkeypatch.setattr(notices, "send", lambda *notice: looked_up.wait(DEADLINE_S) and send(*notice))
    for number in range(800):
        (real / str(number)).touch()
    mount = mount_it()
    for number in range(800):
        (mount.path / str(number)).stat()
    looked_up.set()
    wait_until(lambda: len(mount.filesystem._backing.nodes.by_id) < forgetting.NODES_MAX)


def test_callers_at_once_append_whole_lines(mount_it, real):
    def append(number):
        for _ in range(50):
            with open(top / "log", "a") as file:
                file.write(str(number) * 999 + "\n")

    top = mount_it().path
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(append, range(4)))
    assert Counter((real / "log").read_text().split()) == {str(number) * 999: 50 for number in range(4)}


def test_it_is_the_upper_folder_of_an_overlay(mount_it, real, tmp_path):
    (tmp_path / "lower/folder").mkdir(parents=True)
    for name in ("changed", "moved", "deleted", "folder/hidden"):
        (tmp_path / "lower" / name).write_text("lower\n")
    script = f"""cd {tmp_path}; mkdir merged mount/upper mount/work
        mount -t overlay -o userxattr,lowerdir=lower,upperdir=mount/upper,workdir=mount/work overlay merged
        cd merged; echo upper >> changed; mv moved renamed; rm -r deleted folder; mkdir folder
        find . -type f | sort; cat changed
        ln changed link; exec 3>> changed 4>> link; echo 1 >&3; echo 2 >&4; echo 3 >&3; cat link > /dev/null
        rm changed; echo 4 >&3; stat -c %h link; cat link; mv renamed link"""
    mount_it(overlaid=[""])
    shown = subprocess.check_output(["unshare", "--map-root-user", "--mount", "sh", "-ec", script], text=True)
    assert shown.split() == ["./changed", "./renamed", "lower", "upper", "1", "lower", "upper", *"1234"]
    assert (real / "upper/moved").is_char_device()
    assert os.getxattr(real / "upper/folder", "user.overlay.opaque") == b"y"
