"""Machines as users have them, in network namespaces: each has a firewall, and maps its own name to
127.0.1.1, as Debian does."""

from __future__ import annotations

import os
import re
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from idunno.node.directory.config import change_setting
from idunno.sandbox.containers.podman import remove_all
from tests.cluster.harness import TOP, listens, until
from tests.deploy.pods import SUBNET, Network, _enter, ip
from tests.deploy.programs import environment, need_root, run

ADDRESSES = {name: f"{SUBNET}.{number}" for number, name in enumerate(("ml-a", "ml-b", "ml-c", "laptop"), 10)}
ENTER = """hostname "${PWD##*/}"
mount --no-mtab --bind hosts /etc/hosts
mount --no-mtab --bind ../nsswitch.conf /etc/nsswitch.conf
"""
FIREWALL = """table inet own { chain input {
    type filter hook input priority 0; policy drop
    iif lo accept
    meta l4proto ipv6-icmp accept
    ct state established,related accept
}; }
"""
COMMAND_S = 300


def documented_port():
    return int(re.search(r"Open port (\d+) between all nodes", (TOP / "docs/guides/operations.md").read_text())[1])


def advice(message, beginning, **values):
    """The first command or setting of a message that begins so, with its placeholders filled."""
    quoted = re.findall(r"`([^`]+)`", message) + re.findall(r"(?m)^  (\S.*)", message)
    found = [text for text in quoted if text.startswith(beginning)]
    assert found, f"no `{beginning}` in: {message}"
    return re.sub(r"\b[A-Z]+\b", lambda word: values.get(word[0], word[0]), found[0])


class Machine:
    """Its commands run in a shell, in its home folder. Its node is in `node` there."""

    def __init__(self, network, name):
        self.name, self.address, self.home = name, ADDRESSES[name], network.folder / name
        self._hub, self._space, self._node = network.hub, f"{network.hub}-{name}", None
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("IDUNNO_")}
        self.variables = inherited | environment(self.home, no_proxy="*")
        self.profile = ""  # lines that come before each command

    def __enter__(self):
        self.home.mkdir()
        names = {"localhost": "127.0.0.1"} | ADDRESSES | {self.name: "127.0.1.1"}
        (self.home / "hosts").write_text("".join(f"{address} {name}\n" for name, address in names.items()))
        run("ip", "netns", "add", self._space)
        ip(self._hub, f"link add {self.name} type veth peer name eth0 netns {self._space}")
        ip(self._hub, f"link set {self.name} master bridge0 up")
        ip(self._space, f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up")
        self.run(f"nft '{FIREWALL}'")
        return self

    def __exit__(self, *_):
        try:
            self.stop()
            remove_all(str(self.home / "node"))
        finally:
            run("ip", "netns", "delete", self._space)

    def open_port(self, port, protocols=("tcp", "udp")):
        for protocol in protocols:
            self.run(f"nft add rule inet own input {protocol} dport {port} accept")

    def _shell(self, line, **options):
        words = ["nsenter", f"--net=/run/netns/{self._space}", "unshare", "--mount", "--uts"]
        script = f"{ENTER}{self.profile}\nexec {line}"
        options |= {"cwd": self.home, "env": self.variables, "stdin": subprocess.DEVNULL, "text": True}
        return subprocess.Popen([*words, "sh", "-ec", script], **options)

    def attempt(self, line):
        with self._shell(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(timeout=COMMAND_S)
            finally:
                process.kill()
        return subprocess.CompletedProcess(line, process.returncode, output, errors)

    def run(self, line):
        """The output of a command that must succeed."""
        done = self.attempt(line)
        assert done.returncode == 0, done
        return done.stdout.strip()

    def refusal(self, line):
        """The error of a command that must fail."""
        done = self.attempt(line)
        assert done.returncode != 0, done
        return done.stderr

    def call(self, function, *arguments, **options):
        """Call a function whose sockets are this machine's."""
        with ThreadPoolExecutor(1, initializer=_enter, initargs=[self._space]) as inside:
            return inside.submit(function, *arguments, **options).result()

    def start(self, line="idunno node run --dir node"):
        with (self.home / "node.log").open("a") as log:
            self._node = self._shell(line, stdout=log, stderr=log)
        until(lambda: listens(self.home / "node") or self._node.poll() is not None, self.name, timeout_s=120)
        assert self._node.poll() is None, (self.home / "node.log").read_text()
        self.run("idunno status --wait 120 --cluster node")

    def stop(self):
        if self._node is not None:
            self._node.terminate()
            self._node.wait(COMMAND_S)

    def restart_with(self, *settings):
        """`settings`: lines for node.toml."""
        self.stop()
        for name, value in tomllib.loads("\n".join(settings)).items():
            change_setting(self.home / "node", name, value)
        self.start()


@contextmanager
def machines(*names):
    """All their ports are closed."""
    need_root("set up firewalls", "nft", "curl")
    # pytest's folders are too long for the paths of sockets.
    with TemporaryDirectory(prefix="idunno-") as folder, Network(Path(folder)) as network, ExitStack() as stack:
        yield [stack.enter_context(Machine(network, name)) for name in names]


def form_cluster(first, *others):
    """With the options that the Ansible role gives an inventory of names. Each node has its name as
    a label."""
    port, verb = documented_port(), "init"
    for one in (first, *others):
        one.open_port(port)
        address = f"{one.name}:{port}"
        options = f"--dir node --name {one.name} --label {one.name} --listen {address} --advertise {address}"
        output = one.run(f"idunno {verb} {options}")
        if one is first:
            verb = f"join {address} --token {output}"
        one.profile = "export IDUNNO_CLUSTER=~/node"
        one.start()
