"""What passes between a caller and its command."""

import asyncio
import hashlib
import io
import json
import os
import random
import signal
import subprocess
import termios
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import idunno
from idunno.base.errors import InvalidArgument, TooLarge, Unconfirmed
from tests.cluster.harness import until
from tests.cluster.terminal import Terminals

pytestmark = pytest.mark.core


def test_it_has_the_user_folder_variables_and_restrictions_of_the_app(app):
    done = app.sh('echo "$(id -u) $PWD $COLOR $TOKEN"; cat > /dev/stderr; exit 7', stdin="input")
    assert (done.exit_code, done.stdout, done.stderr) == (7, b"1001 /app blue first-line\nsecond-line\n", b"input")
    assert done.node != "n1"
    assert not done.warnings
    restrictions = "grep -E '^(Cap|Seccomp|NoNew)' /proc/{0}/status; readlink /proc/{0}/ns/net"
    assert app.sh(restrictions.format("self")).stdout == app.sh(restrictions.format(1)).stdout


@pytest.mark.parametrize(
    ("words", "status"), [(["absent"], 127), (["./absent"], 127), (["/app"], 126), (["sh", "-c", "kill -9 $$"], 137)]
)
def test_the_exit_status_is_a_shells(app, words, status):
    done = app.cluster.run("exec", "--json", app.name, "--", *words)
    assert done.returncode == json.loads(done.stdout)["exit_code"] == status


@pytest.mark.parametrize(
    ("words", "error"), [([], InvalidArgument), (["a\0"], InvalidArgument), (["x" * 2**18], TooLarge)]
)
def test_a_command_that_cannot_be_one_is_refused(app, words, error):
    with pytest.raises(error):
        app.admin.exec(app.name, words)


def test_input_of_many_windows_comes_back_unchanged(app):
    data, output = random.Random(1).randbytes(20_000_001), io.BytesIO()
    assert app.sh("tee /dev/stderr | sha256sum", stdin=data, stderr=output).stdout.split()[0].decode() == (
        hashlib.sha256(data).hexdigest()
    )
    assert output.getvalue() == data
    assert app.sh("head -c 3", stdin=data).stdout == data[:3]


def test_a_reader_that_pauses_holds_the_command_back_and_misses_nothing(app):
    with app.start("seq 3000000; touch /tmp/printed", stdin=subprocess.DEVNULL) as command:
        first = command.stdout.read(2)
        assert app.sh("test -e /tmp/printed").exit_code == 1
        assert (first + command.stdout.read()).split() == [b"%d" % number for number in range(1, 3_000_001)]
        assert command.wait() == 0


def test_input_that_cannot_be_read_does_not_look_like_its_end(app):
    class Broken(io.RawIOBase):
        def read(self, size):
            raise OSError("the disk has failed")

    for _ in range(10):
        with pytest.raises(Unconfirmed, match="the disk has failed"):
            app.sh("cat | { read line; echo > /tmp/complete; }", stdin=Broken())
    assert app.sh("test -e /tmp/complete").exit_code == 1


def test_input_that_blocks_does_not_outlast_its_command(app):
    is_released = threading.Event()

    class Silent(io.RawIOBase):
        def read(self, size):
            is_released.wait()
            return b""

    with ThreadPoolExecutor(1) as thread:
        try:
            assert thread.submit(app.sh, "exit 4", stdin=Silent()).result(30).exit_code == 4
        finally:
            is_released.set()


def test_ctrl_c_overtakes_unread_input_and_a_second_one_ends_the_command(app):
    script = "trap 'echo interrupted' INT; echo ready; while :; do sleep 999; done"
    with open("/dev/zero", "rb") as endless, app.start(script, stdin=endless) as command:
        assert command.stdout.readline() == b"ready\n"
        until(app.sleepers, "its sleep")
        command.send_signal(signal.SIGINT)
        assert command.stdout.readline() == b"interrupted\n"
        command.send_signal(signal.SIGINT)
        assert command.wait() == 130
    until(lambda: not app.sleepers(), "its end")


def test_a_terminal_has_its_size_hides_a_password_and_takes_ctrl_c(app, tmp_path):
    with Terminals(tmp_path, app.cluster.environment()) as terminals, terminals.start(["exec", "api", "sh"], 97) as sh:
        before = termios.tcgetattr(sh._master)
        sh.expect(r"\$\Z")
        sh.type("stty size; read -sp Pass$((1 + 1)): word; echo; echo length ${#word}\r")
        sh.expect("50 97\nPass2:")
        sh.type("hunter22\r")
        sh.expect("length 8")
        termios.tcsetwinsize(sh._master, (40, 120))
        sh.type('until [ "$(stty size)" = "40 120" ]; do :; done; sleep 999\r')
        until(app.sleepers, "the new size")
        sh.type("\x03")
        until(lambda: not app.sleepers(), "the interrupt")
        sh.type("seq 30000; exit 5\r")
        sh.expect("29999\n30000")
        assert sh.wait() == 5
        assert "hunter22" not in sh.screen
        assert (
            termios.tcgetattr(sh._master)[3]
            == before[3] | termios.ECHO | termios.ICANON | termios.ISIG | termios.IEXTEN
        )


def test_a_vanished_caller_or_reader_takes_the_whole_process_tree_along(app):
    with app.start("(setsid env -i sleep 999 &); sleep 999") as command:
        until(lambda: app.sleepers() == 2, "its start")
        os.kill(command.pid, signal.SIGKILL)
    until(lambda: not app.sleepers(), "its end")
    with app.start("sleep 999 & yes") as command:
        assert command.stdout.readline() == b"y\n"
        command.stdout.close()
        assert command.wait() == 141
    until(lambda: not app.sleepers(), "its end")


def test_it_inherits_no_ignored_signal(app):
    ignored = int(app.admin.exec(app.name, "grep SigIgn /proc/self/status").stdout.split()[1], 16)
    assert ignored % 2**31 == 0  # the next two are libc's own


def test_a_stalled_reader_does_not_defeat_the_timeout(app):
    with app.cluster.start("exec", "--timeout", "2", app.name, "yes") as command:
        assert command.wait(30) == 3


@pytest.mark.real_time
async def test_commands_that_wait_for_input_do_not_block_each_other(app):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    readable, writable = os.pipe()
    outputs = [io.BytesIO() for _ in range(8)]
    with os.fdopen(readable, "rb") as idle, os.fdopen(writable, "wb"):
        async with await idunno.connect_async(app.cluster.directory) as client, asyncio.timeout(60):
            await asyncio.gather(*(client.exec(app.name, "echo done", stdin=idle, stdout=one) for one in outputs))
    assert {one.getvalue() for one in outputs} == {b"done\n"}


def test_what_a_command_leaves_running_is_killed_with_a_warning(app):
    done = app.sh("sleep 999 & echo started")
    assert (done.exit_code, done.stdout, len(done.warnings), app.sleepers()) == (0, b"started\n", 1, 0)


def test_a_detached_command_outlasts_its_caller_and_logs_its_masked_output_and_status(app):
    script = 'until test -e /tmp/go; do usleep 20000; done; echo "token: $TOKEN"; exit 42'
    assert app.cluster.run("exec", "--detach", app.name, "--", "sh", "-c", script).returncode == 0
    app.sh("touch /tmp/go")
    until(lambda: app.log().endswith(" 42\n"), "its status")
    assert "token: ***" in app.log()
    assert "-line" not in app.log()
