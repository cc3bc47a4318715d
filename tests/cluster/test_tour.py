"""The tutorial "Tour the cluster" on real terminals, the advice of its scripts, and the demo."""

import contextlib
import json
import os
import re
import subprocess
import termios

import pytest

from tests.cluster.harness import TOP, free_ports, until
from tests.cluster.membership.support import installed_venv
from tests.cluster.terminal import Process, terminal_environment
from tests.models.reader import blocks, matches

pytestmark = pytest.mark.cluster

PAGE = "getting-started/cluster-tour.md"
PROMPT = "idunno>"
LIMIT_S = 120
REPEATED = ("list_mem", "list_self", "idunno members", "idunno status", "c5", 'grep "leader elected"')
"""Commands that a reader repeats until the nodes have caught up."""


class Terminal(Process):
    """A command of bash on a pseudo-terminal."""

    def __init__(self, command, folder, environment):
        master, slave = os.openpty()
        with open(slave, "rb"):
            termios.tcsetwinsize(slave, (50, 300))
            streams = dict.fromkeys(("stdin", "stdout", "stderr"), slave)
            self.process = subprocess.Popen(["bash", "-c", f"exec {command}"], cwd=folder, env=environment, **streams)
        super().__init__(self.process.pid, master, server=None)

    def ready(self):
        self.expect(f"{PROMPT}$", LIMIT_S)
        return self

    def enter(self, line):
        """Type a line into the node's shell, and return what it prints."""
        before = len(self.ready().screen)
        self.type(line + "\r")
        self.expect(rf"(?s)^.{{{before}}}.*\n{PROMPT}$", LIMIT_S)
        output = self.screen[before:]
        assert "\nerror: " not in output, output
        return output

    def printed_commands(self):
        return re.findall(r"^  (\S*scripts/.*)$", self.screen, re.MULTILINE)

    def close(self):
        self.process.kill()  # its node stops with it
        self.process.wait(LIMIT_S)
        os.close(self._master)


class User:
    """A reader, in a folder that looks like the repository's root."""

    def __init__(self, folder, stack):
        self.folder, self._stack = folder, stack
        self.port, self.job = free_ports(2), ""
        for name in ("scripts", "examples", "idunno", ".python-version"):
            (folder / name).symlink_to(TOP / name)
        venv = installed_venv(folder)
        (folder / ".venv").symlink_to(venv)
        self.environment = terminal_environment(os.environ) | {
            "IDUNNO_HOME": str(folder / "home"),
            "IDUNNO_CLUSTER": "",
            "IDUNNO_VENV": venv,
            "PATH": f"{venv}/bin:{os.environ['PATH']}",
        }

    def start(self, command):
        return self._stack.enter_context(contextlib.closing(Terminal(command, self.folder, self.environment)))

    def run(self, command, timeout_s=LIMIT_S):
        options = {"cwd": self.folder, "env": self.environment, "timeout": timeout_s}
        done = subprocess.run(["bash", "-ec", command], capture_output=True, text=True, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def follow(self, section, shell):
        """Type a section's commands, with a free port and a fiftieth of the images."""
        text = "".join(blocks(PAGE, section, "console"))
        text = text.replace(".py 100 ", ".py 2 ").replace("179700", "3594").replace("7400", str(self.port))
        if section == "Start three nodes":  # on a busy machine, they may have held an election already
            text = re.sub(r"active  (scheduler|worker)", "active", text)
        steps = re.findall(rf"^(\$|{PROMPT}) (.*)\n((?:(?!\$|{PROMPT}).*\n)*)", text, re.MULTILINE)
        assert steps
        for prompt, command, shown in steps:
            self._step(shell.enter if prompt == PROMPT else self.run, command.replace("JOB", self.job), shown)

    def _step(self, run, command, shown):
        if command in REPEATED:
            until(lambda: shows(run(command), shown), f"{command} to show {shown}", timeout_s=LIMIT_S)
            return
        output = run(command)
        assert shows(output, shown), output
        if command.startswith("infer "):
            self.job = re.search("[0-9a-f]{32}", output)[0]

    def await_voters(self, count):
        def voters():
            return json.loads(self.run("idunno status --json"))["voters"]

        until(lambda: len(voters()) == count, f"{count} voters", timeout_s=LIMIT_S)


def shows(output, shown):
    """Whether the output has each of the page's lines, whatever the width of its columns."""
    lines = [" ".join(line.split()) for line in output.splitlines()]
    return all(any(matches(" ".join(one.split()), line) for line in lines) for one in shown.splitlines())


@pytest.fixture
def user(tmp_path):
    with contextlib.ExitStack() as stack:
        yield User(tmp_path, stack)


@pytest.mark.lengthy
def test_the_tour_shows_what_its_page_does(user):
    run_introducer, run_process = map(str.strip, blocks(PAGE, "Start three nodes", "bash"))
    first = user.start(f"{run_introducer} introducer 127.0.0.1:{user.port}").ready()
    second, third = user.start(run_process), user.start(run_process)
    user.await_voters(3)
    for section in ("Start three nodes", "Store versions of a file", "Run two models at equal rates"):
        user.follow(section, second)
    until(lambda: has_log_copy(user.folder), "a copy of the introducer's log", timeout_s=LIMIT_S)
    user.follow("Kill a node", second)
    assert first.process.wait(LIMIT_S) != 0
    assert len(json.loads(user.run("idunno members --json"))) == 3
    user.follow("Search all logs", second)
    first = user.start(run_introducer).ready()
    user.follow("Restart and stop", second)
    for terminal in (first, second, third):
        terminal.ready().type("exit\r")
        assert terminal.process.wait(LIMIT_S) == 0


def has_log_copy(folder):
    return any(b"leader elected" in path.read_bytes() for path in folder.glob("process*/log-copies/*.jsonl"))


def await_members(shell, count):
    until(lambda: shell.enter("list_mem").count(" active ") == count, f"{count} members", timeout_s=LIMIT_S)


def test_the_printed_commands_add_a_node_and_restart_a_killed_one(user):
    first = user.start(f"scripts/run_introducer 'my node' 127.0.0.1:{user.port}").ready()
    second = user.start(first.printed_commands()[0])
    await_members(second, 2)
    user.run('kill -9 "$(cat process/node.pid)"')
    advice = r"`(idunno node run .*)`"
    second.expect(advice)
    await_members(user.start(re.search(advice, second.screen)[1]), 2)


@pytest.fixture
def two_machines(user):
    """For 192.0.2.1 and 192.0.2.2, two network namespaces, the words that run a command there."""
    isolated = "unshare --map-root-user --net"
    if subprocess.run(f"{isolated} ip link add type veth", shell=True, capture_output=True).returncode:
        pytest.skip("it needs network namespaces: unshare and ip")

    def machine(unshare):
        holder = user.start(f"{unshare} sh -c 'ip link set lo up && echo ready && exec cat'")
        holder.expect("ready")
        return holder.pid, f"nsenter --target {holder.pid} --user --net --preserve-credentials"

    _, here = machine(isolated)
    other, there = machine(f"{here} unshare --net")
    user.run(f"{here} ip link add lan type veth peer name lan netns {other}")
    for number, enter in enumerate((here, there), 1):
        user.run(f"{enter} ip address add 192.0.2.{number}/24 dev lan; {enter} ip link set lan up")
    return here, there


@pytest.mark.lengthy
def test_the_printed_commands_lead_from_the_default_address_to_a_second_machine(user, two_machines):
    here, there = two_machines
    on_loopback = user.start(f"{here} scripts/run_introducer").ready()
    reachable = user.start(f"{here} {on_loopback.printed_commands()[-1].replace('HOST', '192.0.2.1')}").ready()
    user.run("idunno init --dir process --listen 127.0.0.1:7400")  # of an earlier cluster
    join = f"{there} {reachable.printed_commands()[-1]}"
    refused = user.start(join)
    refused.expect("another cluster")
    assert refused.process.wait(LIMIT_S) == 1
    joined = user.start(f"{join} new-directory")
    await_members(joined, 2)
    assert "192.0.2.2:" in reachable.enter("list_mem")


@pytest.mark.lengthy
def test_the_demo_passes_its_own_checks(user):
    user.run("scripts/demo", timeout_s=600)
