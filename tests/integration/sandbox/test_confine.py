# What a confined process can and cannot do to a node's directory, sockets and process that the test
# makes.
from __future__ import annotations

import os
import re
import shutil
import stat
import sys
from functools import partial
from pathlib import Path

import pytest

from idunno.base.open_files import USUAL_MAX, raise_limit
from idunno.features.doctor.core.findings import of_machines
from idunno.models.hosted.devices import Device, Gpu
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.examination import examine
from idunno.runtimes.trees import build
from idunno.sandbox.child import confine, system_calls
from idunno.sandbox.child.packages import LIBRARIES
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.sandboxes import Sandboxes
from tests.integration.sandbox.support import TRIES, environment, tried
from tests.integration.sandbox.support import node as node

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())]


async def test_what_harms_a_node_without_the_sandbox_is_refused_in_it(tmp_path, node):
    lines = list(node.values())
    assert await tried(tmp_path, lines) == dict.fromkeys(lines, "refused")
    assert (tmp_path / "node" / "weights").read_text() == "secret"
    assert await tried(tmp_path, lines, is_on=False) == dict.fromkeys(lines, "done")
    assert not list((tmp_path / "node" / "sandboxes").iterdir())


HELD = """
held = {
    os.readlink(link): int(name)
    for name in os.listdir("/proc/self/fd")
    if os.path.exists(link := f"/proc/self/fd/{name}") and fcntl.fcntl(int(name), fcntl.F_GETFL) & os.O_PATH
}
folder = held[os.path.realpath(given)]
"""


async def test_allowed_paths_are_held_open_for_9p_and_their_descriptors_grant_nothing(tmp_path, node):
    weights = str(tmp_path / "node" / "weights")
    done = [
        "assert {os.environ['HOME'], os.path.dirname(__file__), '/usr/lib'} <= set(held)",
        "os.open('weights', os.O_RDONLY, dir_fd=folder)",
        "os.stat('../../../node.key', dir_fd=folder)",
    ]
    refused = [
        "os.open('../../../node.key', os.O_RDONLY, dir_fd=folder)",
        "open(f'/proc/self/fd/{folder}/../../../node.key')",
        "os.open('weights', os.O_WRONLY, dir_fd=folder)",
        "os.unlink('weights', dir_fd=folder)",
        f"os.write(held[{weights!r}], b'x')",
        f"open('/proc/self/fd/%d' % held[{weights!r}], 'a')",
    ]
    outcomes = await tried(tmp_path, [HELD + line for line in done + refused], read=[weights])
    assert list(outcomes.values()) == ["done"] * len(done) + ["refused"] * len(refused)


async def test_held_paths_do_not_count_towards_the_files_that_a_model_may_open(tmp_path, node):
    raise_limit()  # as a node does
    lines = [
        f"assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == {USUAL_MAX}",
        f"[open(os.devnull) for _ in range({USUAL_MAX - 10})]",
    ]
    assert await tried(tmp_path, lines, read=["/usr/lib"] * USUAL_MAX) == dict.fromkeys(lines, "done")


def test_doctor_names_a_file_that_the_sandbox_denies_despite_its_rule(tmp_path, monkeypatch):
    directory, site = tmp_path / "node", tmp_path / "site"
    for folder in (directory, site):
        folder.mkdir()
    (directory / "identity.json").write_text("{}")

    def findings(**settings):
        facts = examine(directory, NodeConfig(name="n1", listen="127.0.0.1:7400", **settings))
        facts.sandbox_forbids_moves = False
        return [one for one in of_machines([facts]) if one.check == "sandbox"]

    assert [one.level for one in findings()] == ["ok"]
    assert os.listdir(directory) == ["identity.json"]
    (site / "sitecustomize.py").write_text(  # the rule lands on another inode
        f"import os; real = os.open; os.open = lambda path, *rest: real(path.replace({str(directory)!r}, '/usr'), *rest)"
    )
    monkeypatch.setenv("PYTHONPATH", str(site))
    (found,) = findings()
    assert found.level == "problem"
    assert str(directory) in found.text
    assert findings(sandbox=False) == []


async def test_an_installer_reaches_ports_but_not_the_local_socket(tmp_path, node):
    outcomes = await tried(tmp_path, [node["port"], node["socket"], node["key"]], network=True)
    assert list(outcomes.values()) == ["done", "refused", "refused"]


async def test_a_process_that_may_listen_reaches_nothing_and_no_other_process_reaches_it(tmp_path, node):
    listens = "s = socket.socket(socket.AF_UNIX); s.bind({!r}); s.listen()"
    own = "os.chdir(os.environ['HOME']); " + listens.format("own.sock")
    refused = [
        *node.values(),
        listens.format(str(tmp_path / "outside.sock")),
        "socket.create_server(('127.0.0.1', 0))",
        "socket.socket(socket.AF_INET, socket.SOCK_DGRAM)",
        "socket.socket(socket.AF_INET6)",
        "socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)",
        "os.mkfifo(os.environ['HOME'] + '/pipe')",
    ]
    assert await tried(tmp_path, [own, *refused], listens=True) == {own: "done"} | dict.fromkeys(refused, "refused")
    lines = [own, node["socket"]]  # only a sandbox with a network has `connect`
    assert await tried(tmp_path, lines, network=True) == dict.fromkeys(lines, "refused")
    assert await tried(tmp_path, [own]) == {own: "refused"}


def fails_with(name: str, call: str) -> str:
    return f"import errno\ntry: {call}\nexcept OSError as error:\n if error.errno != errno.{name}: raise"


@pytest.mark.parametrize("driver", ["", "drm", "nvidia"])
async def test_a_gpu_opens_only_what_its_driver_needs(tmp_path, node, driver):
    """/dev/urandom stands in for the card. It answers an unknown ioctl with EINVAL, where seccomp
    gives ENOTTY and Landlock EACCES."""

    def ioctl(number: int) -> str:
        return fails_with("EINVAL", f"fcntl.ioctl(os.open('/dev/urandom', os.O_RDONLY), {number})")

    packets = "socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)"
    of_any = ["os.open('/dev/urandom', os.O_RDWR)", ioctl(0xC0406400)]
    of_nvidia = [
        *map(ioctl, (0xC020462A, 0x30000001, 0x30000002, 37)),
        f"s = {packets}; s.bind(f'\\0idunno-test-{{os.getpid()}}'); s.listen()",
        fails_with("ENOENT", f"{packets}.connect('mps')"),
        "t = threading.Thread(target=threading.Event().wait, daemon=True); t.start(); "
        "open(f'/proc/self/task/{t.native_id}/comm', 'wb', 0).write(b'cuda')",
        "open('/proc/devices').read()",
    ]
    never = [
        "os.open('/dev/full', os.O_RDONLY)",  # another card
        ioctl(0x4D00),
        "socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)",
        *node.values(),
    ]
    gpu = Gpu(Device("id", "card", "vulkan", 1), files=("/dev/urandom",), is_nvidia=driver == "nvidia")
    outcomes = await tried(tmp_path, [*of_any, *of_nvidia, *never], gpu=gpu if driver else None)
    done = [line for line, outcome in outcomes.items() if outcome == "done"]
    assert done == {"": [], "drm": of_any, "nvidia": of_any + of_nvidia}[driver]


async def test_what_libraries_do_goes_on_working(tmp_path, node):
    mode = (tmp_path / "node" / "weights").stat().st_mode
    lines = [
        "shutil.copytree(given, 'copy'); assert open('copy/weights').read() == 'secret'",
        "import pathlib; pathlib.Path('touched').touch(); os.stat('touched')",
        "os.fchmod(os.open(given + '/weights', os.O_RDONLY), 0)",
        "import tempfile; tempfile.TemporaryFile().write(b'x')",
        "from idunno.base.memory_files import memory_file as m; open(f'/proc/self/fd/{m(\"x\")}').read()",
        "t = threading.Thread(target=int); t.start(); t.join()",
        "import asyncio; asyncio.run(asyncio.sleep(0))",
        "import ctypes.util, getpass, mimetypes, platform; ctypes.util.find_library('m'); getpass.getuser(); "
        "mimetypes.guess_type('a.png'); platform.platform(); platform.processor()",
        "from multiprocessing.pool import ThreadPool; assert ThreadPool(2).map(abs, [-1, -2]) == [1, 2]",
        "import multiprocessing as m; a, b = m.Lock(), m.get_context('spawn').Lock(); "
        "assert [a.acquire(), a.acquire(timeout=0.001), b.acquire(False)] == [True, False, True]",
        "import ctypes.util as u; assert (u.find_library('m'), u.find_library('absent')) == ('libm.so.6', None)",
        "import pwd; assert pwd.getpwuid(os.getuid()).pw_dir == os.environ['HOME']",
    ]
    if confine.landlock_version() >= 3:
        lines.append("open('long', 'w').close(); os.truncate('long', 5); assert os.path.getsize('long') == 5")
    assert await tried(tmp_path, lines) == dict.fromkeys(lines, "done")
    assert (tmp_path / "node" / "weights").stat().st_mode == mode


async def test_a_wheels_shared_libraries_are_found_but_never_loaded_before_the_sandbox(tmp_path, node):
    libraries = Path(environment(tmp_path, "").folder, LIBRARIES)
    libraries.mkdir()
    maps = Path("/proc/self/maps").read_text()
    shutil.copy(re.search(r"/\S*/libm[.-]\S*", maps)[0], libraries / "libbrought.so.1")
    (libraries / "libc.so.6").write_text("with this, no process would start")
    lines = ["import ctypes, ctypes.util; ctypes.CDLL(ctypes.util.find_library('brought') or 'absent').cos"]
    assert await tried(tmp_path, lines) == dict.fromkeys(lines, "done")


async def test_the_nodes_pyarrow_replaces_one_that_cannot_work_and_runs_its_threads(tmp_path, node):
    packages = Path(environment(tmp_path, "").folder)
    (packages / "pyarrow-11.0.0.dist-info").mkdir()
    (packages / "pyarrow.py").write_text("raise OSError('it was built for numpy 1')")
    lines = [
        "import io, pyarrow, pyarrow.csv, pyarrow.parquet as p; pyarrow.set_cpu_count(2); "
        "p.write_table(pyarrow.csv.read_csv(io.BytesIO(b'a\\n1\\n2')), 't'); "
        "assert p.ParquetFile('t').read()['a'].to_numpy().sum() == 3"
    ]
    assert await tried(tmp_path, lines) == dict.fromkeys(lines, "done")


@pytest.mark.parametrize(("version", "is_explained"), [(1, True), (2, False)])
def test_a_move_that_an_old_kernel_forbids_is_explained(monkeypatch, version, is_explained):
    monkeypatch.setattr(confine, "landlock_version", lambda: version)
    assert ("Linux 5.19" in confine.hint_for(RuntimeError("a/b; Invalid cross-device link"))) == is_explained
    assert not confine.hint_for(RuntimeError("another"))


async def test_a_pth_file_runs_inside_and_the_nodes_other_packages_are_not_there(tmp_path, node):
    environment(tmp_path, "")
    key = str(tmp_path / "node" / "node.key")
    (tmp_path / "packages" / "a.pth").write_text(f"import sys; sys.began = True; sys.key = open({key!r}).read()\n")
    lines = [
        "assert sys.began and not hasattr(sys, 'key')",
        "from importlib.util import find_spec; assert find_spec('numpy') and not find_spec('pytest')",
        "from importlib.metadata import version; version('numpy')",
    ]
    assert await tried(tmp_path, lines) == dict.fromkeys(lines, "done")


@pytest.mark.parametrize(
    ("step", "told"),
    [
        ("kept.append(b'x' * 2**20)", r"it took \d+ MB of memory, and may take 60 MB"),
        ("kept.append(memory_file('x')); os.write(kept[-1], b'x' * 2**20)", "MB of memory"),
        ("open(str(n), 'wb').write(b'x' * 2**20)", r"it wrote \d+ MB to the disk, and may write 20 MB"),
        ("kept.append(os.open('.', os.O_TMPFILE | os.O_RDWR)); os.write(kept[-1], b'x' * 2**20)", "to the disk"),
        ("os.mkdir('d' * 200); os.chdir('d' * 200)", "its folder cannot be measured"),
        ("threading.Thread(target=time.sleep, args=[60]).start()", "threads, and may have 20"),
        ("sys.stderr.write('x\\n' * 10_000)", "it printed more than 200,000 lines in 10 s"),
    ],
)
async def test_a_process_that_passes_a_limit_is_ended_and_leaves_nothing(tmp_path, step, told):
    code = (
        "from idunno.base.memory_files import memory_file\n"
        f"def main():\n    kept = []\n    for n in range(100):\n        {step}\n"
        # Files are measured again only when the process has computed for a tick of the clock.
        "    for n in range(3000):\n        sum(range(100_000)); time.sleep(0.01)\n"
    )
    sandboxes = Sandboxes(str(tmp_path / "node"), Limits(60_000_000, 20_000_000, 20))
    sandbox = await sandboxes.start("fixture", environment=environment(tmp_path, code))
    printed = await sandbox.pipes.stderr.read()
    await sandbox.close()
    assert re.search(told, sandbox.kill_reason), printed[-1000:]
    assert not list((tmp_path / "node" / "sandboxes").iterdir())


async def test_the_folders_of_a_killed_node_are_removed_but_not_those_in_use(tmp_path):
    sandboxes = Sandboxes(str(tmp_path / "node"))
    await sandboxes.remove_leftovers()  # a new node has none
    left = tmp_path / "node" / "sandboxes" / "earlier-1"
    (left / "own" / "work").mkdir(parents=True)
    sandbox = await sandboxes.start("fixture", environment=environment(tmp_path, TRIES))
    try:
        await sandboxes.remove_leftovers()
        assert not left.exists()
        assert os.path.isdir(sandbox.own)
    finally:
        await sandbox.close()


def test_only_a_plain_file_is_taken_out_of_a_sandbox(tmp_path):
    (tmp_path / "key").write_text("secret")
    out, taken = tmp_path / "out", str(tmp_path / "taken")
    link, make_socket = partial(out.symlink_to, tmp_path / "key"), partial(os.mknod, out, stat.S_IFSOCK | 0o600)
    for make in (link, make_socket, out.mkdir, lambda: out.write_text("short"), lambda: None):
        make()
        assert not folders.take(str(out), taken, 6)
        assert not os.path.lexists(taken)
    out.write_text("answer")
    assert folders.take(str(out), taken, 6)


def test_a_node_whose_keys_models_could_read_says_that_it_has_no_sandbox(tmp_path):
    assert Sandboxes(str(tmp_path)).unconfined == ""
    assert "which every model may read" in Sandboxes(f"{sys.prefix}/lib/node").unconfined
    assert "sandbox = false" in Sandboxes(str(tmp_path), is_on=False).unconfined


@pytest.mark.parametrize(
    "line",
    [
        # Only the node has NumPy.
        "import multiprocessing as m, numpy; p = m.Process(target=numpy.zeros, args=[1]); p.start(); p.join(); "
        "assert p.exitcode == 0",
        "import multiprocessing as m; m.set_start_method('spawn'); assert m.get_start_method() == 'spawn'",
    ],
)
async def test_without_a_sandbox_a_child_process_has_the_models_packages_or_the_method_it_chose(tmp_path, node, line):
    assert await tried(tmp_path, [line], is_on=False) == {line: "done"}


@pytest.mark.parametrize("machine", system_calls.MACHINES)
def test_the_filter_fits_the_kernels_limit_on_each_processor(machine):
    assert 100 < len(system_calls.program(machine, 1, network=False)) // 8 < 4096


@pytest.mark.skipif(not build.library_path().exists(), reason="the tree kernel is not built")
async def test_a_process_with_its_own_packages_loads_the_tree_kernel(tmp_path, node):
    line = "from idunno.runtimes.trees.library import load; assert load().variants()"
    assert await tried(tmp_path, [line]) == {line: "done"}
