"""The advice for installing Podman, and the role's script, with apt's simulation of stand-ins."""

import os
import platform
import re
import shutil

import pytest

from idunno.base.errors import Unavailable
from idunno.client.containers.engine import find_engine
from idunno.sandbox.containers import configuration, requirements
from idunno.sandbox.containers.podman import Podman
from tests.cluster.harness import TOP
from tests.integration.base.installing.support import BASH, follow, link_programs, run, write_programs

APT = shutil.which("apt-get")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(not APT, reason="apt is not installed")]

DEBIAN = {"ID": "debian", "VERSION_ID": "12"}
JAMMY = {"ID": "ubuntu", "VERSION_ID": "22.04", "ID_LIKE": "debian"}
ALMA = {"ID": "almalinux", "VERSION_ID": "9.6", "ID_LIKE": "rhel centos fedora"}
AMAZON = {"ID": "amzn", "VERSION_ID": "2023", "ID_LIKE": "fedora"}
OFFERED = {"podman": "Depends: crun | runc\n", "crun": "", "runc": "", "uidmap": ""}
DOCKER = {"docker-ce": "Depends: containerd.io\n", "containerd.io": "Provides: runc\nConflicts: runc\nReplaces: runc\n"}
APT_SETTINGS = """
Dir "{folder}"; Dir::State "."; Dir::State::status "{folder}/status"; Dir::Cache "."; Dir::Etc ".";
APT::Sandbox::User "root";
"""
DNF = 'shift; for name; do [ "$name" = --assumeyes ] || echo "Inst $name" >>log; done'


def entries(packages, field):
    return "".join(
        f"Package: {name}\nVersion: 1\nArchitecture: all\n{field}\n{more}\n" for name, more in packages.items()
    )


class Machine:
    """Its package manager writes what it would do to the file `log`."""

    def __init__(self, folder):
        self.folder, self.bin, self.release = folder, folder / "bin", DEBIAN
        link_programs(self.bin, "grep")
        write_programs(self.bin, sudo='exec "$@"', timeout='shift; exec "$@"', unshare="", nsenter="")
        (folder / "nsswitch.conf").write_text("subid: sss\n")
        (folder / "log").touch()

    def add_apt(self, installed):
        for name in ("lists/partial", "archives/partial"):
            (self.folder / name).mkdir(parents=True)
        (self.folder / "Packages").write_text(entries(OFFERED, "Filename: none.deb\nSize: 1"))
        (self.folder / "status").write_text(entries(installed, "Status: install ok installed"))
        (self.folder / "sources.list").write_text(f"deb [trusted=yes] file:{self.folder} ./\n")
        (self.folder / "apt.conf").write_text(APT_SETTINGS.format(folder=self.folder))
        apt = f'[ $1 = update ] || set -- --simulate "$@"; APT_CONFIG=apt.conf {APT} "$@" >>log'
        write_programs(self.bin, **{"apt": apt, "apt-get": apt})

    def changes(self, verb):
        return re.findall(rf"^{verb} (\S+)", (self.folder / "log").read_text(), re.MULTILINE)

    def add_installed_programs(self):
        programs = ["newuidmap" if name == "uidmap" else name for name in self.changes("Inst")]
        write_programs(self.bin, **dict.fromkeys(programs, "echo answer=linux/amd64"))


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(machine.bin))
    monkeypatch.delenv("IDUNNO_ENGINE", raising=False)
    monkeypatch.setattr(configuration, "SYSTEM_PATH", str(machine.bin))
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: machine.release)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(requirements, "_CONTAINER_MARKS", ())
    monkeypatch.setattr(requirements, "_CGROUP_V2_MARK", tmp_path / "cgroup.controllers")
    monkeypatch.setattr(requirements, "_why_no_ids", lambda: "")  # tests/containers/drill follows that advice
    return machine


def run_role(machine):
    (machine.folder / "os-release").write_text("".join(f'{key}="{value}"\n' for key, value in machine.release.items()))
    script = (TOP / "deploy/ansible/roles/idunno/files/install_podman.sh").read_text()
    return run(BASH, "--posix", "-c", re.sub("/etc/|/sys/fs/cgroup/", "./", script), "role", "user")


def by_role(machine):
    done = run_role(machine)
    assert done.returncode == 0, done.stderr


def by_advice(machine):
    follow(requirements.why_not())


@pytest.mark.parametrize("install", [by_advice, by_role])
@pytest.mark.parametrize("has_docker", [False, True])
@pytest.mark.parametrize("cgroup", [1, 2])
def test_one_step_installs_what_is_missing_and_docker_stays(machine, install, has_docker, cgroup):
    machine.add_apt(DOCKER if has_docker else {})
    if has_docker:
        write_programs(machine.bin, runc="")
    if cgroup == 2:
        (machine.folder / "cgroup.controllers").touch()
    install(machine)
    machine.add_installed_programs()
    assert requirements.why_not() == ""
    assert machine.changes("Remv") == []
    assert ("runc" in machine.changes("Inst")) == (cgroup == 1 and not has_docker)


def test_naming_runc_would_remove_docker(machine):
    machine.add_apt(DOCKER)
    follow("`apt update && apt install podman runc uidmap`")
    assert set(machine.changes("Remv")) == set(DOCKER)


@pytest.mark.parametrize("install", [by_advice, by_role])
def test_a_podman_from_elsewhere_is_not_installed_again(machine, install):
    machine.release = JAMMY
    machine.add_apt({})
    write_programs(machine.bin, podman="echo podman version 4.10.0", runc="")
    install(machine)
    assert machine.changes("Inst") == ["uidmap"]


def test_a_trial_that_fails_on_hybrid_cgroups_leads_to_runc_once(machine):
    machine.add_apt({})
    error = "cgroups in hybrid mode not supported"
    follow(requirements.with_fix(error))
    assert machine.changes("Inst") == ["runc"]
    machine.add_installed_programs()
    assert "runc" not in requirements.with_fix(error)


@pytest.mark.parametrize("install", [by_advice, by_role])
@pytest.mark.parametrize(("release", "packages"), [(ALMA, ["podman"]), (AMAZON, ["spal-release", "podman"])])
def test_dnf_gets_the_repository_first(machine, install, release, packages):
    machine.release = release
    write_programs(machine.bin, dnf=DNF, newuidmap="")
    (machine.folder / "cgroup.controllers").touch()
    install(machine)
    assert machine.changes("Inst") == packages


@pytest.mark.parametrize("programs", [{}, {"podman": "echo podman version 3.4.4"}])
def test_nothing_is_installed_for_a_podman_that_is_too_old(machine, programs):
    machine.release = JAMMY
    machine.add_apt({})
    write_programs(machine.bin, **programs)
    assert "4.3" in requirements.why_not()
    assert "apt" not in requirements.why_not()
    assert (run_role(machine).returncode, machine.changes("Inst")) == (1, [])


async def test_a_trial_names_an_old_version_on_any_system(machine):
    write_programs(machine.bin, podman="echo podman version 4.2.0", newuidmap="")
    assert "4.2" in await Podman(machine.folder).trial()


async def test_a_client_gets_an_engine(machine):
    machine.add_apt({})
    with pytest.raises(Unavailable) as refusal:
        await find_engine()
    follow(str(refusal.value))
    machine.add_installed_programs()
    assert (await find_engine()).name == "podman"
