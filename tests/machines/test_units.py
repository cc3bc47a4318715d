"""The advice of `idunno service` and `doctor` about units, followed under a real systemd."""

import pytest

from tests.machines import manual
from tests.machines.guest import running

NODE = "pgrep --uid user --full '[i]dunno.node --dir'"  # the brackets keep it from finding its own shell


@pytest.fixture(scope="module")
def machine(wheel, tmp_path_factory):
    """As on a minimal server, it has no polkit, without which only root may enable lingering."""
    with running("trixie", wheel, tmp_path_factory.mktemp("units")) as guest:
        guest.run("systemctl mask --now polkit", "root")
        guest.run(manual.INIT)
        yield guest


@pytest.fixture
def guest(machine):
    machine.run("loginctl disable-linger user", "root")
    return machine


def runs_after_logout(guest):
    guest.wait_for(NODE)
    guest.log_out()
    return guest.attempt("systemctl is-active user@$(id -u user) && " + NODE, "root").returncode == 0


def uninstall(guest, install):
    guest.follow(guest.run(install.replace("service install", "service uninstall")).stderr)
    assert guest.attempt(NODE).returncode == 1


def test_a_user_unit_stops_at_a_logout_until_doctors_advice_is_followed(guest):
    guest.run(guest.json(f"{manual.INSTALL_USER_UNIT} --json")["start"])
    assert not runs_after_logout(guest)
    guest.wait_for("! pgrep --uid user")
    guest.run("true")  # a login starts it again
    guest.wait_for("curl -fs 127.0.0.1:8000/readyz")
    (finding,) = guest.service_findings()
    guest.follow(finding["next"])
    assert runs_after_logout(guest)
    uninstall(guest, manual.INSTALL_USER_UNIT)


def test_the_commands_that_install_prints_keep_a_user_unit_running(guest):
    guest.follow(guest.run(manual.INSTALL_USER_UNIT).stderr)
    assert runs_after_logout(guest)
    uninstall(guest, manual.INSTALL_USER_UNIT)


def test_the_commands_that_are_printed_under_sudo_rename_start_and_stop_a_system_unit(guest):
    rename = f"{manual.INSTALL_SYSTEM_UNIT} --name renamed"
    guest.run(manual.INSTALL_SYSTEM_UNIT)
    guest.follow(guest.attempt(rename).stderr)
    guest.follow(guest.run(rename).stderr)
    guest.wait_for(NODE)
    uninstall(guest, manual.INSTALL_SYSTEM_UNIT)
