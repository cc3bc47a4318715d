"""A system unit whose Python is in a home folder, with SELinux enforcing."""

import pytest

from tests.machines import manual
from tests.machines.guest import running

INSTALL = f"{manual.INSTALL_SYSTEM_UNIT} --name idunno"
READY = "curl -fs 127.0.0.1:8000/readyz"
EXEC_FAILED = "[ $(systemctl show --value --property ExecMainStatus idunno) = 203 ]"


@pytest.fixture(scope="module")
def debian(wheel, tmp_path_factory):
    """The unit is started, under Debian's own policy."""
    with running("trixie", wheel, tmp_path_factory.mktemp("selinux"), selinux=True) as guest:
        assert guest.run("getenforce", "root").stdout == "Enforcing\n"
        guest.run(manual.INIT)
        guest.follow(guest.run(INSTALL).stderr)
        yield guest


@pytest.fixture(scope="module")
def strict(debian):
    debian.run("cp /srv/strict.policy /etc/selinux/default/policy/policy.*\nload_policy", "root")
    return debian


@pytest.fixture
def guest(strict):
    """The node is stopped, and the files have the labels of a new install."""
    strict.run("systemctl stop idunno\nrestorecon -R ~user/idunno-env/bin", "root")
    return strict


def test_a_policy_that_allows_the_unit_causes_no_refusal(debian):
    debian.wait_for(READY)
    assert debian.service_findings() == []


def test_a_unit_fails_under_a_strict_policy_until_doctors_advice_is_followed(guest):
    guest.run("sudo systemctl start idunno")
    guest.wait_for(EXEC_FAILED)
    (finding,) = guest.service_findings()
    guest.follow(finding["next"])
    guest.wait_for(READY)


def test_the_advice_of_the_refusal_leads_to_a_node_that_serves(guest):
    refusal = guest.attempt(INSTALL)
    assert refusal.returncode != 0
    guest.follow(refusal.stderr)
    guest.follow(guest.run(INSTALL).stderr)
    guest.wait_for(READY)
    guest.run("idunno deploy flowers example:iris --cluster ~/node")
    assert guest.http("/models/flowers", "-d '[5.1, 3.5, 1.4, 0.2]'")["outputs"][0]["output_label"] == 0
