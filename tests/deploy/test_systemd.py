# The unit of `idunno service install` under a real systemd. It is a user instance with a control
# group and mounts of its own, so it manages nothing else.
from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import urllib.request
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from idunno.node.admin.init_and_join import init
from idunno.node.directory.config import load_config, save_config
from tests.cluster.harness import free_ports, until
from tests.deploy.hosts import own_control_group, remove_control_group
from tests.deploy.programs import environment, need_root, run

SYSTEMD = Path("/lib/systemd/systemd")
START = f"""
echo $$ >"$0/cgroup.procs"
exec unshare --mount --cgroup sh -ec '
  mount -t tmpfs none /run; mkdir -p /run/systemd/system; mount -t cgroup2 none /sys/fs/cgroup
  exec {SYSTEMD} --user --unit=basic.target'
"""


@pytest.fixture
def systemctl(tmp_path):
    need_root("give systemd a control group", "systemctl", "unshare", "nsenter")
    group = own_control_group() / f"idunno-test-{os.getpid()}"
    (tmp_path / "run").mkdir(0o700)
    variables = environment(tmp_path, XDG_RUNTIME_DIR=str(tmp_path / "run"))
    group.mkdir()
    systemd = subprocess.Popen(["sh", "-ec", START, group], env=variables, stdin=subprocess.DEVNULL)
    try:
        until((tmp_path / "run/systemd/private").exists, "systemd")
        inside = ["nsenter", f"--target={systemd.pid}", "--mount", "--cgroup"]
        yield lambda *words: run(*inside, "systemctl", "--user", *words, env=variables).strip()
    finally:
        systemd.terminate()
        systemd.wait(60)
        remove_control_group(group)


def ask(port, path, body=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), opener.open(f"http://127.0.0.1:{port}{path}", body, timeout=5) as response:
        return response.status


def test_systemd_restarts_a_node_after_a_kill_and_after_boats_exit_but_not_after_a_stop(systemctl, tmp_path):
    node, port = tmp_path / "100% ${HOME} $$" / "node", free_ports(3)
    init(node, f"127.0.0.1:{port}", "one")
    save_config(node, replace(load_config(node), http=f"127.0.0.1:{port + 1}, boat@127.0.0.1:{port + 2}"))
    # Another home makes this an unusual folder, so lingering is not enabled on the tests' machine.
    place = ["--dir", node, "--units", tmp_path / ".config/systemd/user"]
    installed = run("idunno", "service", "install", "--user", *place, "--json", env=environment(tmp_path / "other"))
    unit = json.loads(installed)["units"][0]["unit"]

    def show(name):
        return systemctl("show", "--value", f"--property={name}", unit)

    def wait_for_ready(restarts):
        until(lambda: show("NRestarts") == str(restarts) and ask(port + 1, "/readyz") == 200, "a node", timeout_s=60)

    systemctl("daemon-reload")
    systemctl("start", unit)
    wait_for_ready(restarts=0)
    os.kill(int(show("MainPID")), signal.SIGKILL)
    wait_for_ready(restarts=1)
    assert ask(port + 2, "/control", b'{"cmd": "exit"}') == 200
    wait_for_ready(restarts=2)
    systemctl("stop", unit)
    assert [show(name) for name in ("ActiveState", "Result", "ExecMainStatus")] == ["inactive", "success", "0"]

    status = ["idunno", "status", "--cluster", node]
    refusal = subprocess.run(status, env=environment(tmp_path), capture_output=True, text=True, timeout=60, check=False)
    systemctl(*shlex.split(re.search("`systemctl --user (.+?)`", refusal.stderr)[1]))
    until(lambda: ask(port + 1, "/readyz") == 200, "the node that the advice starts", timeout_s=60)
