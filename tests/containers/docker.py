"""Docker's real engine, with a daemon, a socket and a store of its own. It needs root."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from tests.cluster.harness import until
from tests.containers.engine import CACHE, COMMAND_S, write_files

TOOLS = CACHE.parent / "docker"
REGISTRY = "127.0.0.1:5000"
"""On the daemon's own loopback."""
STORES = {"classic": {"storage-driver": "overlay2"}, "containerd": {"features": {"containerd-snapshotter": True}}}


def docker(*words: str | Path) -> str:
    """The standard output of a command, which must succeed."""
    done = subprocess.run(["docker", *words], input="", capture_output=True, text=True, timeout=COMMAND_S)
    assert done.returncode == 0, f"{words}: {done.stderr[-3000:]}"
    return done.stdout


@contextmanager
def running_docker(store: str) -> Iterator[None]:
    """In the block, `docker` and `idunno deploy` use this engine."""
    subprocess.run([Path(__file__).parents[2] / "scripts/tools/docker", TOOLS], check=True, timeout=COMMAND_S)
    with tempfile.TemporaryDirectory(prefix="idunno-docker-") as name:
        folder = write_files(Path(name), _settings(Path(name), store))
        variables = {
            "PATH": f"{TOOLS}/bin:{TOOLS}/sbin:{os.environ['PATH']}",
            "DOCKER_HOST": f"unix://{folder}/socket",
            "DOCKER_CONTEXT": "",
            "DOCKER_CONFIG": name,
            "IDUNNO_ENGINE": "docker",
        }
        words = [Path(__file__).with_name("docker-daemon"), folder]
        daemon = subprocess.Popen(words, stdin=subprocess.PIPE, env={"PATH": variables["PATH"]})
        with patch.dict(os.environ, variables):
            try:
                until(lambda: (folder / "socket").exists() or daemon.poll() is not None, "Docker's socket")
                assert ("containerd" in docker("info", "--format", "{{.DriverStatus}}")) == (store == "containerd")
                yield
            finally:
                daemon.communicate(timeout=COMMAND_S)
                until(lambda: _remove_cgroups(folder.name), "the end of Docker's containers")


def _settings(folder: Path, store: str) -> dict[str, str]:
    daemon = {
        "hosts": [f"unix://{folder}/socket"],
        "data-root": f"{folder}/data",
        "cgroup-parent": f"/{folder.name}",
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "iptables": False,
        "log-level": "error",
        **STORES[store],
    }
    log = {"level": "error", "accesslog": {"disabled": True}}
    registry = {"version": "0.1", "log": log, "http": {"addr": REGISTRY}, "storage": {"inmemory": {}}}
    client = {"cliPluginsExtraDirs": [f"{TOOLS}/libexec/docker/cli-plugins"]}
    return {"daemon.json": json.dumps(daemon), "registry.yml": json.dumps(registry), "config.json": json.dumps(client)}


def _remove_cgroups(name: str) -> bool:
    root = Path("/sys/fs/cgroup")
    tops = [*root.glob(name), *root.glob(f"*/{name}")]
    for top in tops:
        for group, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):  # a process is still ending
                os.rmdir(group)
    return not any(map(Path.exists, tops))
