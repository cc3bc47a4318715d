# deploy/ansible against the hosts of hosts.py. The tests share one cluster, and each leaves it
# sound. The hosts have no package index, so the dependencies are downloaded first.
from __future__ import annotations

import http.client
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import zipfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count

import pytest
import yaml

from tests.cluster.harness import TOP, until
from tests.connectors.servers import program
from tests.deploy.hosts import Host, make_ssh_config, make_tree
from tests.deploy.pods import Network
from tests.deploy.programs import DEPLOY, need_root, run
from tests.deploy.python import PREFIX, PROGRAM, VERSION, node_python
from tests.support.tls.certificates import Authority

PLAYBOOK = DEPLOY / "ansible/playbook.yaml"
WHEELS = TOP / ".venv-deploy/wheels"
NODE = "/var/lib/idunno/node"
PIP_ARGS = ["--no-index", "--find-links=/srv/wheels"]
TOKEN = re.compile(r"idunno-[a-z2-7]{100}")
SECRET = "hush \"$HOME\" \\ 100% 'é'"
RUN_S = 1500
PREVIOUS, PREVIOUS_COMMIT = "0.8.0", "c97b74ba3"
PREVIOUS_MACHINE_VERSION = 11
PREVIOUS_PYTHON = "3.11"
"""The hosts' own."""


def build_wheel(source, folder):
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder, cwd=source, timeout_s=RUN_S)
    return next(folder.glob("*.whl"))


def download_dependencies(wheel, source, python):
    (WHEELS / wheel.name).unlink(missing_ok=True)  # or pip would read the dependencies of an earlier build
    # Only a pip on that Python evaluates the requirements' markers for it.
    download = ["--python", python, "download", "--only-binary=:all:", "--dest", WHEELS]
    run(sys.executable, "-m", "pip", *download, "-c", source / "constraints.txt", f"{wheel}[fs]", timeout_s=RUN_S)


def write_model(folder, *versions):
    """A model with wheels that fit only these versions of Python."""
    (folder / "wheels").mkdir(parents=True)
    (folder / "model.py").write_text("import own\ndef predict(batch):\n    return batch[:, 0] * own.FACTOR\n")
    (folder / "requirements.txt").write_text("own\n")
    for version in versions:
        abi = f"cp{version.replace('.', '')}"
        tag = f"{abi}-{abi}-linux_{os.uname().machine}"
        with zipfile.ZipFile(folder / f"wheels/own-1-{tag}.whl", "w") as wheel:
            wheel.writestr("own.py", "FACTOR = 2\n")
            wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: own\nVersion: 1\n")
            wheel.writestr("own-1.dist-info/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {tag}\n")
            wheel.writestr("own-1.dist-info/RECORD", "")


class Site:
    """Hosts, their inventory, and the machine that runs Ansible."""

    def __init__(self, stack, folder, wheel, *, by_name=True):
        self._by_name = by_name
        self.folder, self.hosts, self._stack, self._runs = folder, {}, stack, count()
        self.network = stack.enter_context(Network(folder))
        make_ssh_config(folder)
        write_model(folder / "files/double", PREVIOUS_PYTHON, VERSION)
        self.variables = yaml.safe_load(PLAYBOOK.with_name("inventory.example.yaml").read_text())["idunno"]["vars"] | {
            "idunno_wheel": str(wheel),
            "idunno_extras": ["fs"],
            "idunno_pip_args": PIP_ARGS,
            "idunno_settings": {"unready_s": 2, "labels": ["ssd"], "warm_runner": False},
            "idunno_environment": {"PIP_NO_INDEX": 1, "PIP_FIND_LINKS": "/srv/wheels", "SECRET": SECRET},
        }
        self.add("abc")

    def add(self, names):
        shared = {"/srv/wheels": WHEELS, PREFIX: node_python(), "/srv/files": self.folder / "files"}
        for name in names:
            self.hosts[name] = self._stack.enter_context(Host(self.network, name, ord(name), shared))
            self.network.resolve({name: self.hosts[name].address})
            self.hosts[name].wait_for_ssh()
            self.hosts[name].sudo(PROGRAM, "-m", "venv", "--without-pip", "/opt/idunno-env")  # as the manual's uv does

    @contextmanager
    def playing(self, *words, order=None, **variables):
        hosts = {name: {"idunno_zone": f"rack {name}"} for name in order or self.hosts}
        for name in () if self._by_name else hosts:
            hosts[name]["ansible_host"] = self.hosts[name].address
        inventory, log = self.folder / "inventory.json", self.folder / f"run-{next(self._runs)}.log"
        inventory.write_text(json.dumps({"idunno": {"hosts": hosts, "vars": self.variables | variables}}))
        settings = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "LC_ALL": "C.UTF-8",
            "ANSIBLE_SSH_ARGS": f"-F {self.folder}/ssh_config -o ControlMaster=auto -o ControlPersist=15",
        }
        command = [*self.network.enter(self.network.hub), "ansible-playbook", "-i", inventory, PLAYBOOK, *words]
        with log.open("w") as out:
            process = subprocess.Popen(
                command, env=settings, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True
            )
        try:
            yield process, log
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(60)

    def play(self, *words, fails=False, **options):
        with self.playing("--diff", *words, **options) as (process, log):
            status, output = process.wait(RUN_S), log.read_text()
        assert bool(status) == fails, output[-5000:]
        assert not TOKEN.search(output)
        assert "hush" not in output
        return output

    def interrupt(self, task, **options):
        with self.playing(**options) as (process, log):
            until(lambda: task in log.read_text() or process.poll() is not None, task, timeout_s=RUN_S)
            assert process.poll() is None, log.read_text()[-5000:]

    def members(self, field):
        return {one["name"]: one[field] for one in self.hosts["b"].idunno("members") if one["state"] == "active"}

    def pythons(self):
        """The versions that the running nodes have."""
        found = set()
        for host in self.hosts.values():
            pid = host.sudo("systemctl", "show", "--value", "--property=MainPID", "idunno*")
            found.add(host.sudo("readlink", f"/proc/{pid}/exe").rpartition("/python")[2])
        return found

    @contextmanager
    def restarting(self, names):
        """Asserts that exactly these nodes start meanwhile."""
        before = {name: host.process() for name, host in self.hosts.items()}
        yield
        assert {name for name in before if self.hosts[name].process() != before[name]} == set(names)

    @contextmanager
    def serving(self, program="idunno"):
        """Asserts that no request fails meanwhile. As a balancer would, it asks each node that is
        ready, but it never retries."""
        key = self.hosts["b"].idunno("token", "new", "--http", "shop", program=program)["token"]
        context = ssl.create_default_context(cadata=self.hosts["b"].sudo("cat", f"{NODE}/ca.pem"))
        outcomes, done = Counter(), threading.Event()

        def ask(host, path, body=None):
            with closing(http.client.HTTPConnection(host.address, 8000)) as connection, suppress(OSError):
                plain = self.network.connect(host.address, 8000)
                plain.settimeout(60)
                connection.sock = context.wrap_socket(plain, server_hostname=host.name)
                connection.request("POST" if body else "GET", path, body, {"Authorization": f"Bearer {key}"})
                response = connection.getresponse()
                return 200 if response.status == 200 else (host.name, response.status, response.read())
            return f"no response from {host.name}"

        def send():
            while not done.wait(0.1):
                ready = (host for host in self.hosts.values() if ask(host, "/readyz") == 200)
                outcomes.update([ask(host, "/models/double", "[4]") for host in ready] or ["no node is ready"])

        with ThreadPoolExecutor(1) as pool:
            sender = pool.submit(send)
            try:
                yield
            finally:
                done.set()
                sender.result()
                sys.stdout.write(f"responses: {dict(outcomes)}\n")
        assert list(outcomes) == [200]


def changed(output):
    recap = dict(re.findall(r"^(\w+) +: ok=\d+ +changed=(\d+)", output, re.MULTILINE))
    assert recap
    return {name for name, tasks in recap.items() if tasks != "0"}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    need_root("boot hosts", "ansible-playbook", "debootstrap", "systemd-nspawn", "ssh", "micromamba")
    make_tree()
    built = build_wheel(TOP, tmp_path_factory.mktemp("wheel"))
    download_dependencies(built, TOP, sys.executable)
    return built


@pytest.fixture(scope="module")
def previous(tmp_path_factory, wheel):
    """The inventory's variables for the previous release."""
    source = tmp_path_factory.mktemp("previous")
    run("git", "clone", "--no-checkout", TOP, source)
    run("git", "-C", source, "checkout", PREVIOUS_COMMIT)
    built = build_wheel(source, tmp_path_factory.mktemp("wheel"))
    download_dependencies(built, source, node_python(PREVIOUS_PYTHON) / "bin/python")
    return {"idunno_wheel": str(built), "idunno_python": "python3"}


def test_the_playbook_passes_ansible_lint(tmp_path):
    copy = shutil.copytree(PLAYBOOK.parent, tmp_path / "ansible")  # it leaves a cache
    run(program("ansible-lint"), "--offline", "--strict", "--profile=production", cwd=copy, timeout_s=RUN_S)


class TestOneCluster:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory, wheel):
        with ExitStack() as stack:
            site = Site(stack, tmp_path_factory.mktemp("site"), wheel)
            site.variables["idunno_pip_args"] = []  # so pip needs the node's variables, and gets the pins
            assert changed(site.play("--check")) == set("abc")
            site.interrupt("Write the unit")
            site.play("-vvv", order="cba")
            site.hosts["a"].idunno("deploy", "double", "/srv/files/double")
            yield site

    def test_an_interrupted_install_ends_in_one_cluster_and_then_changes_nothing(self, site):
        assert site.members("zone") == {name: f"rack {name}" for name in site.hosts}
        for host in site.hosts.values():
            journal = host.sudo("journalctl", "--all", "--output=json")
            assert not TOKEN.search(journal)
            assert "hush" not in journal
            assert "--constraint" in journal
            assert "podman version" in host.sudo("podman", "--version")
            assert host.sudo("cat", "/etc/subuid", "/etc/subgid").count("idunno:") == 2
            assert "environment.json" not in host.sudo("ls", "/opt/idunno/tool/")
            pid = host.sudo("systemctl", "show", "--value", "--property=MainPID", "idunno")
            assert f"SECRET={SECRET}" in host.sudo("cat", f"/proc/{pid}/environ").split("\0")
        with site.restarting(""):
            assert not changed(site.play())
            assert not changed(site.play("--check"))

    def test_the_domain_is_set_and_renewed_without_a_restart(self, site):
        authority = Authority()
        with site.restarting(""):
            for _ in range(2):
                certificate, key = authority.write(site.folder, "ml.test", "*.ml.test")
                domain = {"idunno_domain": "ml.test", "idunno_domain_files": {"certificate": certificate, "key": key}}
                output = site.play(**domain)
                assert changed(output) == {"a"}
                assert "PRIVATE KEY" not in output
            assert not changed(site.play(**domain))
        for host in site.hosts.values():
            with authority.trust().wrap_socket(site.network.connect(host.address, 443), server_hostname="ml.test"):
                assert not host.sudo("find", "/tmp", "-name", "key")
        site.hosts["a"].idunno("domain", "unset", "--yes")

    def test_a_wrong_inventory_restarts_nothing(self, site):
        with site.restarting(""):
            assert "unknown field 'colour'" in site.play(fails=True, idunno_settings={"colour": "red"})
            assert "runs a node outside" in site.play(fails=True, idunno_dir="/var/lib/other")
            assert "no wheel at '/no.whl'" in site.play(fails=True, idunno_wheel="/no.whl")

    def test_a_host_without_the_python_of_nodes_stops_the_run_before_any_change(self, site):
        with site.restarting(""):
            for python, reason in (("python3", "is Python 3.11, but a node needs 3.14"), ("absent", "has no absent")):
                output = site.play(fails=True, idunno_python=python)
                assert f"{reason}: install Python 3.14 as" in output
                assert not changed(output)

    def test_the_python_is_also_found_on_the_path(self, site):
        host = site.hosts["c"]
        host.sudo("mv", "/opt/idunno-env", "/opt/away")
        try:
            assert "has no python3.14" in site.play("--check", "--limit=c", fails=True)
            host.sudo("ln", "-s", PROGRAM, "/usr/local/bin")
            assert not changed(site.play("--check", "--limit=c"))
        finally:
            host.sudo("mv", "/opt/away", "/opt/idunno-env")

    def test_another_wheel_of_the_same_version_reaches_all_nodes_after_an_interruption(self, site, wheel):
        site.variables["idunno_wheel"] = shutil.copy(wheel, site.folder)
        with zipfile.ZipFile(site.variables["idunno_wheel"], "a") as archive:
            archive.writestr("idunno/patched.py", "")
        with site.serving(), site.restarting(site.hosts):
            site.interrupt("Record what the node runs")
            site.play()
        for host in site.hosts.values():
            pid = host.sudo("systemctl", "show", "--value", "--property=MainPID", "idunno")
            host.sudo(host.sudo("cat", f"/proc/{pid}/cmdline").split("\0")[0], "-c", "import idunno.patched")

    def test_force_tolerates_only_the_problems_from_before_a_restart(self, site):
        forced = {"idunno_force": True, "idunno_wait_s": 30}
        small = {"idunno_settings": {"model_memory": "1 MB"}, **forced}
        with site.restarting("a"):
            for _ in range(2):
                assert re.search(r"since a was started.*double", site.play(fails=True, **small))
        with site.restarting("b"):
            site.play("--limit=b", idunno_settings={}, idunno_force=True)
        site.play()

    def test_the_release_in_use_and_two_more_are_kept(self, site):
        host = site.hosts["c"]
        host.sudo("mkdir", *(f"/opt/idunno/releases/{name}" for name in "xyz"))
        assert changed(site.play("--limit=c")) == {"c"}
        assert len(host.sudo("ls", "/opt/idunno/releases").split()) == 3
        host.sudo("/opt/idunno/tool/bin/python", "-c", "import idunno")

    def test_a_node_starts_at_boot(self, site):
        host = site.hosts["c"]
        host.power_off()
        host.power_on()
        host.wait_for_ssh()
        host.idunno("status", "--wait=120")

    def test_a_new_or_wiped_first_host_joins(self, site):
        site.add("d")
        assert "Add a member to --limit" in site.play("--limit=d", fails=True)
        with site.restarting("d"):
            assert changed(site.play(order="dabc")) == {"d"}
        site.hosts["a"].sudo("sh", "-c", f"systemctl stop idunno && rm -r {NODE}")
        assert "idunno remove a" in site.play(fails=True)
        site.hosts["b"].idunno("remove", "a", "--yes")
        site.play()
        assert set(site.members("id")) == set("abcd")


def test_an_upgrade_stops_at_the_first_node_that_cannot_serve_and_can_be_undone(tmp_path_factory, wheel, previous):
    with ExitStack() as stack:
        site = Site(stack, tmp_path_factory.mktemp("site"), wheel)
        site.variables["idunno_settings"]["containers"] = "off"  # the install of Podman would only take time
        site.play(**previous)
        # Without requirements it moves to the nodes' new Python, which lacks this module.
        (site.folder / "files/old.py").write_text("import imp\ndef predict(batch):\n    return batch[:, 0] * 2\n")
        site.hosts["a"].idunno("deploy", "double", "/srv/files/old.py")
        newer = {"idunno_wait_s": 45}
        with site.serving(), site.restarting("a"):
            assert re.search(r"since a was started.*double", site.play(fails=True, **newer))
            assert "since a was started" in site.play(fails=True, order=reversed(site.hosts), **newer)
            assert "b was not restarted" in site.play("--limit=b", fails=True, **newer)
            site.play(order=reversed(site.hosts), **previous)
        assert site.pythons() == {PREVIOUS_PYTHON}


def test_a_cluster_of_the_previous_release_is_taken_over_and_can_go_back_until_it_is_finalized(
    tmp_path_factory, wheel, previous
):
    old = "/opt/old/bin/idunno"
    with ExitStack() as stack:
        site = Site(stack, tmp_path_factory.mktemp("site"), wheel, by_name=False)
        first, verb = site.hosts["a"], ["init"]
        for host in site.hosts.values():
            host.sudo("sh", "-c", "useradd -rm -d /var/lib/idunno idunno && python3 -m venv /opt/old")
            host.sudo("sh", "-c", r"printf '[global]\nno-index=1\nfind-links=/srv/wheels\n' >/etc/pip.conf")
            host.sudo("/opt/old/bin/pip", "install", f"idunno=={PREVIOUS}")
            made = host.idunno(*verb, "--dir", NODE, "--name", host.name, f"--listen={host.address}:7400", program=old)
            if host is first:
                verb = ["join", f"{first.address}:7400", "--token", made["token"]]
            edit = 's/^http = .*/http = "0.0.0.0:8000"/; s/^unready_s = .*/unready_s = 2/'
            host.sudo("sed", "-i", edit, f"{NODE}/node.toml")
            host.sudo("sh", "-c", json.loads(host.sudo(old, "service", "install", "--dir", NODE, "--json"))["start"])
            host.sudo("-u", "idunno", "sh", "-c", f"until {old} members --cluster {NODE}; do sleep 1; done")
        first.idunno("deploy", "double", "/srv/files/double", program=old)

        assert "{'unready_s': 2}" in site.play(fails=True, idunno_settings={})
        with site.serving(old):
            site.play()
            assert PREVIOUS not in site.members("version").values()
            assert site.pythons() == {VERSION}
            site.play(**previous)
            assert set(site.members("version").values()) == {PREVIOUS}
            assert site.pythons() == {PREVIOUS_PYTHON}
            site.play(idunno_finalize=True)
        versions = first.idunno("upgrade", "--check")
        assert versions["version"] == versions["next"]
        if versions["version"] > PREVIOUS_MACHINE_VERSION:
            with site.restarting(""):
                assert "state machine version" in site.play(fails=True, **previous)
