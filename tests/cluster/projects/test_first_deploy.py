"""The order in which a first deploy says things, on a real node."""

import os
import pty
import select
import socket
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.cluster.harness import Cluster, free_ports

pytestmark = pytest.mark.cluster
PREDICT = "def predict(batch: list):\n    return batch\n"
NEEDS_KEY = f"import os\nos.environ['KEY']\n{PREDICT}"
QUESTION = "[y/N]"
WAIT_FOR_TEST = """
import contextlib, socket
def wait_for_test():
    with contextlib.suppress(ConnectionError):  # the test holds no later start
        socket.create_connection(("127.0.0.1", {port})).recv(1)
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def project(cluster, tmp_path):
    yield tmp_path
    cluster.run("undeploy", "m", "--yes")


def on_terminal(cluster, project, *replies):
    """The status and output of a deploy. The reply None is a SIGTERM."""
    ours, theirs = pty.openpty()
    words = [sys.executable, "-m", "idunno", "deploy", "m", str(project)]
    process = subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs, env=cluster.environment(None))
    os.close(theirs)
    said, asked = "", 0
    with open(ours, "r+b", buffering=0) as terminal, suppress(OSError):  # the command has ended
        while select.select([terminal], [], [], 60)[0]:
            said += terminal.read(9999).decode(errors="replace")
            if said.count(QUESTION) > asked:
                process.terminate() if replies[asked] is None else terminal.write(f"{replies[asked]}\n".encode())
                asked += 1
    assert asked == len(replies), said
    return process.wait(60), said


def test_a_terminal_offers_the_command_before_the_upload(cluster, project):
    (project / "model.py").write_text(NEEDS_KEY)
    (project / ".env").write_text("KEY=1\n")
    assert on_terminal(cluster, project, None)[0] != 0
    status, said = on_terminal(cluster, project, "y")
    assert status == 0
    assert "version 1 is deployed" in said  # nothing was uploaded before


def test_after_a_no_or_in_a_script_the_deploy_goes_on(cluster, project):
    (project / "model.py").write_text(NEEDS_KEY)
    (project / ".env").write_text("KEY=1\n")
    said = cluster.run("deploy", "m", str(project)).stderr
    assert said.index("  idunno deploy m") < said.index("KeyError")
    assert said.count("is left out") == 1
    assert on_terminal(cluster, project, "n", "y")[0] == 0


def deploy_with_held_start(cluster, project, code, *, start, until):
    """The status, stderr and stdout of a deploy. In that start of `code`, `wait_for_test()` returns
    only when the deploy has printed `until`."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        port = server.getsockname()[1]
        (project / "model.py").write_text(WAIT_FOR_TEST.format(port=port) + code)
        process = cluster.start("deploy", "m", str(project), "--network", str(port))
        for _ in range(start - 1):
            server.accept()[0].close()
        with server.accept()[0]:
            said = ""
            while until not in said:
                line = process.stderr.readline()
                assert line, said
                said += line
    said += process.stderr.read()
    return process.wait(60), said, process.stdout.read()


def test_the_first_crash_shows_before_the_further_attempts(cluster, project):
    code = f"wait_for_test()\n{NEEDS_KEY}"
    status, said, _ = deploy_with_held_start(cluster, project, code, start=2, until="KeyError")
    assert status != 0
    assert said.index("Traceback") < said.rindex("n1: failed")
    assert said.count("Traceback") == 1


def test_a_refused_download_shows_during_the_start_and_in_the_last_line(cluster, project):
    code = f"""
import urllib.request
with contextlib.suppress(OSError):
    urllib.request.urlretrieve("http://127.0.0.1:{free_ports(1)}/voices", "voices")
wait_for_test()
{PREDICT}"""
    status, said, last = deploy_with_held_start(cluster, project, code, start=1, until="refused a download")
    assert status == 0
    assert said.count("refused a download") == 1
    assert "refused a download" in last
