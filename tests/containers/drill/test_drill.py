"""Three nodes of a user without root serve a container under load, through changes and faults."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial

import pytest

from tests.containers.drill.apps import save_gunicorn, save_tiny
from tests.containers.drill.machines import FILES, PYTHON, plain_machine, systemd_machine
from tests.containers.drill.steps import Drill


@pytest.mark.core
def test_a_user_without_root_serves_a_container_through_the_death_of_the_leader(engine, tmp_path):
    with plain_machine(tmp_path) as machine, closing(Drill(machine, partial(save_tiny, engine))) as drill:
        with pytest.raises(AssertionError, match=r"On n1, n2, n3: .*usermod --add-subuids") as refusal:
            drill.deploy(1)
        machine.sudo("sh", "-c", re.search("`sudo (usermod .*?)`", str(refusal.value))[1])
        assert "changed" not in machine.install_podman()
        drill.deploy(1)
        drill.settle()
        drill.kill_container("n1")
        drill.kill_node(role="scheduler")
        drill.check_secret_is_in_no_file()
        drill.purge()


@pytest.mark.parametrize("boot", [plain_machine, systemd_machine])
def test_the_whole_drill(engine, tmp_path, boot):
    with boot(tmp_path) as machine, closing(Drill(machine, partial(save_gunicorn, engine))) as drill:
        assert "changed" in machine.install_podman()
        assert "changed" not in machine.install_podman()
        drill.deploy(1)
        drill.deploy(2)
        drill.roll_back(1)
        drill.settle()
        assert drill.load.failed_orders == []
        drill.kill_container("n1")
        drill.kill_runner("n2")
        drill.kill_node(role="worker")
        drill.kill_node(role="scheduler")
        drill.fill_disk()
        drill.deploy(3)
        drill.free_disk()
        drill.add_node()
        drill.check_secret_is_in_no_file()
        drill.undeploy()
        drill.purge()


@pytest.mark.parametrize("ending", ["pass", "os.kill(int(keeper), 9)"])
def test_a_temporary_cluster_of_a_user_without_root_leaves_no_image(engine, tmp_path, ending):
    program = f"""
import idunno, os, subprocess
with idunno.local_cluster() as cluster:
    cluster.deploy("app", "image:{FILES}/app.tar")
    keeper = subprocess.check_output(["pgrep", "--oldest", "--parent", str(os.getpid())])
    {ending}
"""
    with plain_machine(tmp_path) as machine:
        machine.install_podman()
        save_tiny(engine, 1, machine.files / "app.tar")
        machine.as_user(PYTHON, "-c", program)
        assert list(machine.path("/tmp").glob("idunno-*")) == []
