"""What a container can reach and use, among servers and files that the test sets up."""

import asyncio
import fcntl
import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from idunno.ipc import refusals
from idunno.models.images.archive import read_archive
from idunno.sandbox.containers.podman import FOLDER, Podman, remove_all
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sandbox.secondary import probe
from tests.cluster.harness import until
from tests.containers.engine import program
from tests.deploy.programs import need_root
from tests.integration.sandbox import servers
from tests.unit.worker.images.support import Worker, version_of

pytestmark = pytest.mark.core

MB = 10**6
READY = "echo ready; sleep 1000"
SLEEPS = "sleep 1000 & until read name < /proc/$!/comm && [ $name = sleep ]; do :; done"
"""A stop knows a loop by the programs that ran before it, so `sleep` must have begun."""
UNMAPPED_SEGMENTS = """c = ctypes.CDLL(None); c.shmat.restype = ctypes.c_void_p
for _ in range(25):
    c.shmdt(ctypes.c_void_p(ctypes.memset(c.shmat(c.shmget(0, 10**7, 0o600), None, 0), 1, 10**7)))"""


class Node:
    def __init__(self, folder, image):
        self.folder, self.image = Path(folder), image

    @asynccontextmanager
    async def running(self, script, variables=None, ports=(), own_ports=(), compose=None, **limits):
        sandboxes = Sandboxes(str(self.folder), Limits(**limits))
        box = await sandboxes.start("tests.containers.bare_runner", image=self.image, ports=ports and (*ports, 53))
        try:
            box.pipes.stdin.write(json.dumps([script, variables or {}, own_ports, compose or {}]).encode() + b"\n")
            async with asyncio.timeout(60):
                yield box
        finally:
            await box.close()

    async def output(self, script, **options):
        async with self.running(script, **options) as box:
            return (await box.pipes.stderr.read()).decode()


async def node_with(image, folder, engine):
    with tempfile.TemporaryDirectory() as scratch:
        saved = read_archive(engine.save(image, Path(scratch, "image.tar")))
        with saved.open() as reader:
            contents = {f"sha256:{layer.digest}": b"".join(reader.pieces(layer)) for layer in saved.layers}
    config = json.loads(saved.config_bytes)
    return await node_of(folder, [contents[digest] for digest in config["rootfs"]["diff_ids"]], config["config"])


async def node_of(folder, layers, config):
    worker = Worker(folder, Podman(folder))
    return Node(folder, await worker.load(version_of(*layers, config=config)))


@pytest.fixture(scope="module")
def node(tmp_path_factory, engine, python314):
    folder = tmp_path_factory.mktemp("node")
    yield asyncio.run(node_with(python314, folder, engine))
    remove_all(folder)
    assert not (folder / FOLDER).exists()


def python(code):
    return f"python -uc {shlex.quote(f'import ctypes, json, os, socket, threading, time{os.linesep}{code}')}"


def attempts(*statements):
    """A script that prints the number of each statement that succeeds."""
    loop = f"for at, one in enumerate({statements}):\n try: exec(one); print('done', at)\n except OSError: pass"
    return python(loop)


def done_in(output):
    return [int(line.split()[1]) for line in output.splitlines() if line.startswith("done")]


def tree_of(pid):
    """The command line of each descendant."""
    rows = [row.split(None, 2) for row in subprocess.getoutput("ps -eww -o pid=,ppid=,args=").splitlines()]
    tree, parents = {}, [pid]
    for parent in parents:
        children = {int(child): command for child, of, command in rows if int(of) == parent}
        tree |= children
        parents += children
    return tree


def runs(pid):
    with suppress(OSError):
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    return False


async def test_the_trial_passes_and_leaves_nothing(tmp_path):
    assert await Podman(tmp_path).trial() == ""
    assert not os.listdir(tmp_path / FOLDER)


def test_the_trial_on_a_mount_passes_and_leaves_nothing(tmp_path):
    need_root("open /dev/fuse")
    assert probe.why_not(str(tmp_path), in_container=True) == ""
    assert not os.listdir(tmp_path / FOLDER)


async def test_it_reaches_no_file_port_or_other_container(node):
    (node.folder / "key").write_text("key")
    other = python("open('/mine', 'w'); s = socket.create_server(('', 8000)); print('ready'); time.sleep(1000)")
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(socket.AF_UNIX) as abstract:
        port = server.getsockname()[1]
        abstract.bind(name := f"\0test-{port}")
        abstract.listen()
        script = attempts(
            "open('/dev/stdout', 'w'); socket.create_server((socket.gethostname(), 80))",
            f"open('{node.folder}/key')",
            "open('/mine')",
            "socket.create_connection(('container', 8000))",
            f"socket.create_connection(('localhost', {port}))",
            f"socket.create_connection(('host.docker.internal', {port}))",
            f"socket.socket(socket.AF_UNIX).connect({name!r})",
            "socket.gethostbyname('db.test')",
            "socket.socket(socket.AF_VSOCK)",
            "if os.system('unshare --user true'): raise OSError",
        )
        async with node.running(other) as first, node.running(script) as box:
            await first.pipes.stderr.readuntil(b"ready")
            assert done_in((await box.pipes.stderr.read()).decode()) == [0]
            assert any(f"--network {port}" in line for line in refusals.read(box.own))
            assert any(f"--link TARGET:{port}" in line for line in refusals.read(box.own))
            assert len(refusals.read(box.own)) == 3  # and the look-up
            apps = [pid for pid, command in tree_of(first.transport.get_pid()).items() if "/mine" in command]
            assert apps
            assert all(os.stat(f"/proc/{pid}").st_uid not in (0, os.getuid()) for pid in apps)


async def test_only_granted_ports_lead_out_also_one_that_it_serves_itself(node):
    async def count(reader, writer):
        writer.write(b"%d" % len(await reader.read()))
        writer.close()

    started = [await asyncio.start_server(count, "127.0.0.1", 0) for _ in range(3)]
    granted, own, other = (server.sockets[0].getsockname()[1] for server in started)
    talk = (
        "s = socket.create_connection({}); s.sendall(bytes(5_000_000)); s.shutdown(1); assert s.recv(9) == b'5000000'"
    )
    script = attempts(
        f"server = socket.create_server(('', {own}))",
        talk.format(("localhost", granted)),
        talk.format(("host.containers.internal", own)),
        talk.format(("localhost", other)),
        talk.format(("host.containers.internal", other)),
    )
    assert done_in(await node.output(script, ports=(granted, own), own_ports=[own])) == [0, 1, 2]
    for server in started:
        server.close()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root keeps its subordinate ids in a network of its own")
@pytest.mark.parametrize("resolver", ["only UDP", "only TCP"])
def test_names_resolve_with_a_granted_port(node, tmp_path, resolver):
    command = [
        "unshare",
        "--net",
        "--mount",
        sys.executable,
        "-m",
        __name__,
        node.folder,
        node.image,
        tmp_path,
        resolver,
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done_in(done.stdout) == [0, 1], done.stdout + done.stderr


def _in_own_network(folder, image, scratch, resolver):
    sys.path.append(os.getcwd())
    servers.start(Path(scratch), resolver)
    subprocess.run(["ip", "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
    script = attempts(
        f"socket.gethostbyname({servers.HOST!r})", "socket.create_connection(('192.0.2.1', 5432)).recv(1)"
    )

    async def run():
        async with await asyncio.start_server(lambda _, writer: writer.close(), "192.0.2.1", 5432):
            return await Node(folder, image).output(script, ports=(5432,))

    sys.stdout.write(asyncio.run(run()))


async def test_variables_arrive_unchanged_and_reach_no_file_or_command_line(node):
    secret = os.urandom(8).hex()
    variables = {
        "A": f" '{secret}' # é=$B ",
        "PEM": f"-\r\n{secret}\n",
        "LONG": secret * 5000,
        "server.max-size": "1",
        "EMPTY": "",
        "HOME": "/x",
    }
    script = python(f"print(json.dumps({{name: os.environ[name] for name in {list(variables)}}})); time.sleep(1000)")
    async with node.running(shlex.split(script), variables) as box:
        line = await box.pipes.stderr.readexactly(len(json.dumps(variables)))
        assert json.loads(line) == variables
        assert secret not in str(tree_of(box.transport.get_pid()))
        search = await asyncio.create_subprocess_exec("grep", "-rqsF", secret, node.folder)
        assert await search.wait() != 0


@pytest.mark.parametrize(("script", "status"), [("exit 3", 3), ("exec >&- 2>&-; sleep 0.3; exit 4", 4)])
async def test_the_runner_gets_its_exit_status(node, script, status):
    async with node.running(script) as box:
        await box.exited()
        assert box.transport.get_returncode() == status


@pytest.mark.parametrize("victim", ["runner", "containers.supervisor", "containers.relay", "sh -c setsid"])
async def test_nothing_outlives_a_killed_part(node, victim):
    async with node.running(f"setsid sleep 1000 & {READY}", ports=(5432,)) as box:
        await box.pipes.stderr.readuntil(b"ready")
        tree = {box.transport.get_pid(): "runner"} | tree_of(box.transport.get_pid())
        os.kill(next(pid for pid, command in tree.items() if victim in command), signal.SIGKILL)
        await asyncio.to_thread(until, lambda: not any(map(runs, tree)), "the end of all its processes")
    assert os.listdir(node.folder / FOLDER) == ["images"]


@pytest.mark.parametrize(
    ("code", "limit"),
    [
        ("os.fork(); os.fork(); x = b'x' * 60_000_000", "model_memory"),
        ("for _ in range(25): os.write(ctypes.CDLL(None).memfd_create(b'x', 0), bytes(10**7))", "model_memory"),
        (UNMAPPED_SEGMENTS, "model_memory"),
        ("os.system('head -c 150000000 /dev/zero > /dev/shm/x'); x = b'x' * 55_000_000", "model_memory"),
        ("open('/x', 'wb').write(bytes(40_000_000))", "sandbox_disk"),
        ("f = open('/x', 'wb'); os.unlink('/x'); f.write(bytes(40_000_000))", "sandbox_disk"),
        ("for _ in range(2100): threading.Thread(target=time.sleep, args=[1000]).start()", "threads"),
    ],
)
async def test_limits_cover_all_its_processes(node, code, limit):
    async with node.running(python(f"{code}\ntime.sleep(1000)"), memory_bytes=200 * MB, disk_bytes=30 * MB) as box:
        await box.exited()
        assert limit in box.kill_reason


async def test_shared_memory_counts_once_and_cpu_time_of_ended_children_counts(node):
    spin = python("while time.process_time() < 0.3: pass")
    forks = python("x = b'x' * 100_000_000; os.fork(); os.fork(); time.sleep(1000)")
    async with node.running(f"{spin}; {forks}", memory_bytes=200 * MB) as box:
        file = box.container.usage
        await asyncio.to_thread(until, lambda: file.read().memory_bytes > 100 * MB, "its use")
        assert file.read().memory_bytes < 150 * MB
        assert file.read().cpu_s >= 0.25
        assert not box.kill_reason


async def changed_ns(usage):
    number = usage.ask_for_changes()
    await asyncio.to_thread(until, lambda: usage.answered() >= number, "the supervisor's look at its files")
    return usage.changed_ns()


async def test_a_write_of_a_resting_container_is_listed_on_request(node):
    code = (
        "import mmap; f = open('/a.db', 'w+b'); f.truncate(9); m = mmap.mmap(f.fileno(), 0)\n"
        "import signal; signal.signal(signal.SIGUSR1, lambda *_: (m.write(b'x'), print('written')))\n"
        "print('ready'); time.sleep(1000)"
    )
    async with node.running(python(code)) as box:
        await box.pipes.stderr.readuntil(b"ready")
        before_ns = await changed_ns(box.container.usage)
        assert await changed_ns(box.container.usage) == before_ns
        os.kill(max(pid for pid, line in tree_of(box.transport.get_pid()).items() if "/a.db" in line), signal.SIGUSR1)
        await box.pipes.stderr.readuntil(b"written")
        assert await changed_ns(box.container.usage) > before_ns


async def test_a_mapped_memory_file_counts_once(node):
    code = (
        "import mmap; f = ctypes.CDLL(None).memfd_create(b'x', 0); os.ftruncate(f, 10**8); m = mmap.mmap(f, 0)\n"
        "for _ in range(100): m.write(bytes(10**6))\n"
        "os.system('date > /a.db'); time.sleep(1000)"
    )
    async with node.running(python(code)) as box:
        file = box.container.usage
        await asyncio.to_thread(until, file.changed_ns, "its files")
        await asyncio.to_thread(until, lambda: 100 * MB < file.read().memory_bytes < 150 * MB, "its memory")


@pytest.mark.parametrize(
    ("script", "status"),
    [
        ("exec " + python("print('ready'); time.sleep(1000)"), 143),
        (f"while :; do sh -c 'trap exit TERM; {SLEEPS}; mkdir /tmp/once 2>&- && echo ready; wait'; done", 143),
        ("sh -c 'trap \"exit 5\" TERM; echo ready; sleep 1000 & wait'; exit $?", 5),
        ("trap 'exit 6' TERM; echo ready; sleep 1000 & wait", 6),
        ("exec " + python("from signal import *; pthread_sigmask(SIG_BLOCK, [15]); print('ready'); sigwait([15])"), 0),
    ],
    ids=["no handler", "in a loop", "behind a shell", "a handler", "as tini"],
)
async def test_a_stop_reaches_the_server(node, script, status):
    async with node.running(script) as box:
        assert await stopped(box) == status


SAVES = """import os, signal, time
def save(number, _): print('got', number); time.sleep(0.3); print('saved'); os._exit(0)
signal.signal(15, save); signal.signal(2, save); time.sleep(0.1); print('ready'); time.sleep(1000)"""
SAVED = "got 15\nsaved\n"
START_SCRIPTS = {
    "nested": ("bash -c 'SERVER | cat; true'; sleep 0.2; echo last step", {}, SAVED + ".*last step\n"),
    "in the background": ("SERVER & sleep 1000", {}, SAVED),
    "a loop": ("while true; do SERVER; done", {}, SAVED),
    "a loop beside it": ("while true; do sleep 1000; done & SERVER & wait", {}, SAVED),
    "a filter that runs again": ("SERVER | cat; (sleep 0.5; echo last step) | cat", {}, SAVED + ".*last step\n"),
    "a trap that is deferred": ("trap 'echo trap' TERM; SERVER; true", {}, SAVED + "trap\n"),
    "a trap that does not wait": ("trap 'kill -INT $!' TERM; SERVER & wait", {}, "got 2\nsaved\n"),
    "job control": ("""exec bash -c 'set -m; trap "kill -INT %1; wait" TERM; SERVER & wait'""", {}, "got 2\nsaved\n"),
    "a pipeline": ("exec bash -c 'trap : TERM; SERVER | cat'", {}, SAVED),
    "a background pipeline": (
        """exec bash -c 'trap "sleep 0.2; kill -INT %1; wait" TERM; SERVER | cat & wait'""",
        {},
        "got 2\nsaved\n",
    ),
    "an init": ("SERVER; true", {"has_init": True, "stop_signal": "INT"}, "got 2\nsaved\n"),
}


@pytest.mark.parametrize(("script", "compose", "expected"), START_SCRIPTS.values(), ids=START_SCRIPTS)
async def test_a_server_behind_shells_gets_one_signal_and_finishes(node, script, compose, expected):
    async with node.running(script.replace("SERVER", 'python -uc "$CODE"'), {"CODE": SAVES}, compose=compose) as box:
        await box.pipes.stderr.readuntil(b"ready\n")
        box.transport.terminate()
        assert re.match(expected, (await box.pipes.stderr.read()).decode(), re.DOTALL)


async def test_an_init_reaps_orphans_and_passes_on_the_exit_status(node):
    code = "pid = int(os.popen('sleep 0.1 & echo $!').read())\nwhile os.path.exists(f'/proc/{pid}'): time.sleep(0.01)\nexit(3)"
    async with node.running(shlex.split(python(code)), compose={"has_init": True}) as box:
        await box.exited()
        assert box.transport.get_returncode() == 3


async def test_what_it_does_not_get_of_its_compose_file_is_named(node):
    compose = {"has_init": True, "shm_bytes": 10**9}
    output = await node.output("df -m /dev/shm", variables={"a.b": "1"}, compose=compose, memory_bytes=300 << 20)
    assert "would drop the variable a.b" in output
    assert "shm_size asks for 1,000 MB" in output
    assert output.split()[-5] == "300"


async def stopped(box):
    await box.pipes.stderr.readuntil(b"ready\n")
    box.transport.terminate()
    assert await box.pipes.stderr.read() == b""
    await box.exited()
    return box.transport.get_returncode()


async def test_an_images_user_volumes_owners_and_stop_signal(node, tmp_path):
    with tarfile.open(tmp_path / "files.tar", "w") as files:
        files.add(program("busybox"), "bin/sh", filter=lambda entry: setattr(entry, "uid", 1_000_660_000) or entry)
    config = {"User": "1001", "Volumes": {"/var/data": {}, "/bin": {}}, "StopSignal": "SIGQUIT"}
    node = await node_of(node.folder, [(tmp_path / "files.tar").read_bytes()], config)
    script = "set -e; : > /var/data/x; test ! -w /bin; trap 'exit 7' QUIT; echo ready; sleep 1000 & wait"
    async with node.running(script, compose={"has_init": True}) as box:
        assert await stopped(box) == 7


async def test_it_can_free_a_files_space_but_not_reserve_any(node):
    script = "date > /x; fallocate --punch-hole -l 4096 /x && echo done 0; fallocate -l 8192 /x && echo done 1"
    assert done_in(await node.output(script)) == [0]


async def test_a_missing_program_is_named(node):
    output = await node.output(["gunicron"])
    assert "conmon" not in output
    assert "gunicron" in output.rpartition("the container did not start: ")[2]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can open them")
async def test_it_starts_while_the_load_of_an_image_holds_the_locks(node):
    with ExitStack() as held:
        for lock in (node.folder / FOLDER).glob("images/overlay-*/*.lock"):
            fcntl.lockf(held.enter_context(lock.open("r+")), fcntl.LOCK_EX)
        assert await node.output("echo ready") == "ready\n"


async def test_a_server_that_is_down_is_logged_once(node):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        script = attempts(*[f"socket.create_connection(('localhost', {port})).recv(1)"] * 20)
        assert (
            await node.output(script, ports=(port,))
            == f"idunno: a connection to port {port} failed: Connection refused\n"
        )


if __name__ == "__main__":
    _in_own_network(*sys.argv[1:])
