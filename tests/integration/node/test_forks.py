"""The nodes that `idunno up` forks are processes like those that it would start one by one."""

import os
import signal
import sys
from pathlib import Path

import pytest

from idunno.base.errors import Unavailable
from idunno.node.admin import up_and_down
from idunno.node.admin.background import NodeForks, last_output
from idunno.node.directory.identity import running_pid
from tests.cluster.harness import Cluster, listens, until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    """Its nodes are made, and not started."""
    cluster = Cluster(3)
    cluster.configure(warm_runner=False)
    yield cluster
    cluster.__exit__()


def test_each_has_its_own_command_line_session_log_and_status_and_outlasts_the_server(cluster):
    first, second, broken = (cluster.directory / name for name in cluster.names())
    (broken / "node.toml").write_text("no_such_setting = 1")
    with NodeForks(cluster.directory) as forks:
        kept, stopped, failed = map(forks.start, (first, second, broken))
        until(lambda: listens(first) and listens(second) and failed.poll() is not None, "their starts")
        stopped.terminate()
        until(lambda: stopped.poll() is not None, "its stop")
        assert (kept.poll(), stopped.poll(), failed.poll()) == (None, 0, 1)
    assert "no_such_setting" in last_output(broken)
    pid = running_pid(first)
    words = Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0").split("\0")
    assert words == [sys.executable, "-m", "idunno.node", "--quiet", "--dir", str(first)]
    assert (os.getsid(pid), os.readlink(f"/proc/{pid}/fd/0")) == (pid, os.devnull)
    os.kill(pid, signal.SIGTERM)
    until(lambda: running_pid(first) is None, "its end")


def test_a_node_that_cannot_start_fails_up_and_the_others_are_stopped(cluster):
    (cluster.directory / "n2" / "node.key").write_text("damaged")
    with pytest.raises(Unavailable, match="n2"):
        up_and_down.up(cluster.directory)
    until(lambda: not cluster.living(), "the end of the others")


def test_the_servers_death_is_no_nodes_fault_and_they_can_still_be_stopped(cluster):
    node = cluster.directory / "n1"
    with NodeForks(cluster.directory) as forks:
        process = forks.start(node)
        until(lambda: listens(node), "its start")
        forks._server.kill()
        with pytest.raises(Unavailable):
            until(process.poll, "the error")
        process.terminate()
    until(lambda: running_pid(node) is None, "its end")
