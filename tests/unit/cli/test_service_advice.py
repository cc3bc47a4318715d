"""What `idunno service install` and `doctor` do about lingering and SELinux, with stand-ins for
loginctl and the kernel. tests/machines follows the same advice on real ones."""

import os
import re
import shlex
from pathlib import Path

import pytest

from idunno.base.errors import Unavailable
from idunno.base.installing import units
from idunno.client.connection.locate import locate
from idunno.node.admin.init_and_join import init
from idunno.node.admin.stopped_nodes import check_directory
from idunno.node.directory.unit_findings import unit_findings
from idunno.node.system import lingering, selinux

USER = units.user_name(os.geteuid())


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A node on a machine without loginctl and SELinux."""
    monkeypatch.setattr(units, "SYSTEM_UNITS", tmp_path / "system")
    monkeypatch.setattr(lingering, "RECORDS", tmp_path)
    monkeypatch.setattr(selinux, "SELINUXFS", tmp_path / "selinux")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    init(tmp_path / "my node", "127.0.0.1:7400", "one", "")
    return tmp_path / "my node"


@pytest.fixture
def install(idunno, node):
    return lambda *words: idunno("service", "install", "--dir", str(node), *map(str, words))


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def commands_in(message):
    return [shlex.split(command) for command in re.findall(r"`([^`]+)`", message)]


@pytest.fixture
def loginctl(tmp_path):
    return write(tmp_path / "bin/loginctl", f'#!/bin/sh\n: >"{tmp_path}/$3"')


def test_a_user_unit_enables_lingering(install, node, loginctl):
    assert commands_in(install("--user", "--json").err) == []
    assert lingering.lingers(USER)
    assert unit_findings(node, "one") == []


def test_other_units_leave_lingering_off(install, node, loginctl, tmp_path):
    assert install("--system", "--json").json["units"]
    assert install("--user", "--units", tmp_path / "elsewhere", "--json").json["units"]
    assert not lingering.lingers(USER)
    assert unit_findings(node, "one") == []


@pytest.mark.parametrize("has_loginctl", [True, False])
def test_a_user_who_cannot_enable_lingering_gets_the_command(install, node, tmp_path, has_loginctl):
    if has_loginctl:
        write(tmp_path / "bin/loginctl", "#!/bin/sh\nexit 1")
    installed = install("--user", "--json")
    (finding,) = unit_findings(node, "one")
    assert commands_in(installed.err) == commands_in(finding.next) == [["sudo", "loginctl", "enable-linger", USER]]
    (tmp_path / USER).touch()
    assert commands_in(install("--user", "--json").err) == unit_findings(node, "one") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "systemctl"), [("--system", ["sudo", "systemctl"]), ("--user", ["systemctl", "--user"])]
)
def test_a_stopped_node_is_started_by_its_unit_once_it_has_one(install, node, monkeypatch, kind, systemctl):
    def advised():
        with pytest.raises(Unavailable) as refusal:
            locate(str(node), os.environ)
        (finding,) = (one for one in check_directory(node, cluster_answers=True) if one.check == "nodes")
        return commands_in(str(refusal.value)) + commands_in(finding.next)

    monkeypatch.setenv("SUDO_USER", USER)
    assert advised() == [["idunno", "node", "run", "--dir", str(node)]] * 2
    install(kind, "--name", "one")
    assert advised() == [[*systemctl, "start", "one.service"]] * 2


def test_a_stopped_local_cluster_is_started_by_its_units_under_any_path(idunno, node, tmp_path):
    (tmp_path / "local").mkdir()
    (tmp_path / "link").symlink_to("local")
    idunno("service", "install", "--user", "--name", "one", "--dir", str(node.rename(tmp_path / "local/n1")))
    with pytest.raises(Unavailable) as refusal:
        locate(tmp_path / "link", os.environ)
    assert commands_in(str(refusal.value)) == [["systemctl", "--user", "start", "one.service"]]


class Policy:
    """A policy that lets systemd use only files of the type bin_t."""

    def __init__(self):
        self.types, self.flags = {}, 0

    def label(self, path, name, *, follow_symlinks):
        return f"u:r:{self.types.get(path.resolve() if follow_symlinks else path, 'user_home_t')}\0".encode()

    def decide(self, question):
        source, target, index, _ = question.split()
        denied = {"6": 0x4000, "9": 0x2}[index] if (source, target) != ("u:r:init_t", "u:r:bin_t") else 0
        return f"{0xFFFFFFFF ^ denied:x} ffffffff 0 ffffffff 1 {self.flags:x}"

    def follow(self, message):
        ((sudo, chcon, no_dereference, _, kind, *paths),) = commands_in(message)
        assert (sudo, chcon, no_dereference) == ("sudo", "chcon", "-h")
        self.types |= dict.fromkeys(map(Path, paths), kind)


@pytest.fixture
def policy(node, tmp_path, monkeypatch):
    numbers = {"file/index": 6, "file/perms/execute": 15, "lnk_file/index": 9, "lnk_file/perms/read": 2}
    for name, number in numbers.items():
        write(selinux.SELINUXFS / "class" / name, str(number))
    write(selinux.SELINUXFS / "enforce", "1")
    policy = Policy()
    monkeypatch.setattr(selinux, "SYSTEMD_CONTEXT", write(tmp_path / "context", "u:r:init_t\0"))
    monkeypatch.setattr(selinux, "_ask_kernel", policy.decide)
    monkeypatch.setattr(os, "getxattr", policy.label, raising=False)
    return policy


@pytest.fixture
def python(tmp_path):
    """As uv lays it out: a link that leads through a linked folder."""
    write(tmp_path / "3.13.1/python", "")
    (tmp_path / "3.13").symlink_to("3.13.1")
    (tmp_path / "100% env").mkdir()
    (tmp_path / "100% env/python").symlink_to("../3.13/python")
    return tmp_path / "100% env/python"


def test_a_unit_that_selinux_forbids_is_refused_until_its_files_are_relabelled(install, policy, python, tmp_path):
    refusal = install("--system", "--python", python).error
    assert not units.SYSTEM_UNITS.exists()
    policy.follow(refusal)
    assert list(policy.types) == [python, tmp_path / "3.13", tmp_path / "3.13.1/python"]
    assert install("--system", "--python", python, "--json").json["units"]


def test_doctor_finds_a_unit_from_before_selinux_was_enforcing(install, node, policy, python):
    write(selinux.SELINUXFS / "enforce", "0")
    install("--system", "--python", python)
    assert unit_findings(node, "one") == []
    write(selinux.SELINUXFS / "enforce", "1")
    (finding,) = unit_findings(node, "one")
    assert finding.level == "problem"
    policy.follow(finding.next)
    assert unit_findings(node, "one") == []


def test_selinux_refuses_no_user_unit_and_nothing_to_a_permissive_systemd(install, policy):
    assert install("--user", "--json").json["units"]
    policy.flags = selinux.PERMISSIVE_DOMAIN
    assert install("--system", "--json").json["units"]


def test_a_policy_that_cannot_be_asked_is_a_warning(install, node, policy):
    selinux.SYSTEMD_CONTEXT.unlink()
    installed = install("--system", "--json")
    assert installed.json["units"]
    assert installed.err
    assert [finding.level for finding in unit_findings(node, "one")] == ["warning"]


def test_the_commands_after_sudo_have_sudo_too(install, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "user")
    (start,) = commands_in(install("--system").err)
    assert start[0] == start[start.index("&&") + 1] == "sudo"
    assert install("--system", "--json").json["start"].startswith("systemctl")


def test_the_advice_for_a_second_name_removes_the_first_unit(idunno, install, tmp_path):
    place = ["--user", "--units", tmp_path / "elsewhere"]
    install(*place)
    ((_, *words),) = commands_in(install(*place, "--name", "second").error)
    idunno.ok(*words)
    assert install(*place, "--name", "second", "--json").json["units"][0]["unit"] == "second.service"


def test_doctor_names_a_unit_that_would_kill_a_stopping_app(idunno, install, node, tmp_path):
    install("--system")
    (unit,) = units.units_of(node, tmp_path / "system")
    unit.write_text(re.sub(r"TimeoutStopSec=.*", "TimeoutStopSec=35", unit.read_text()))
    (finding,) = unit_findings(node, "one", 190)
    assert unit.name in finding.text
    edit = write(unit.with_name(f"{unit.name}.d") / "override.conf", "[Service]\nTimeoutStopSec=5min\n")
    assert unit_findings(node, "one", 190) == []
    edit.unlink()
    remedy = commands_in(finding.next)[0]
    idunno(*remedy[remedy.index("service") :])
    assert unit_findings(node, "one", 190) == []
