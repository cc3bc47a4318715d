"""Prints what a host has, as JSON, and changes nothing. Arguments: the node's directory, the
prefix, and the wheel's name.

It must run on old Pythons too, up to the message that refuses them.
"""

import json
import os
import re
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

STARTING_S = 10
"""A node that systemd has restarted more recently counts as one that keeps crashing."""
GET_PYTHON = (
    'install Python 3.14 as "Install for all users" in docs/getting-started/installation.md shows, '
    "and set `idunno_python: /opt/idunno-env/bin/python`"
)


def read(path):
    return path.read_text(encoding="utf-8", errors="replace") if path.is_file() else ""


def is_running(unit):
    shown = subprocess.check_output(["systemctl", "show", unit], text=True, timeout=60)
    state = dict(line.partition("=")[::2] for line in shown.splitlines())
    age_s = time.monotonic() - int(state["ActiveEnterTimestampMonotonic"]) / 1e6
    return state["ActiveState"] == "active" and (state["NRestarts"] == "0" or age_s > STARTING_S)


node, prefix, wheel = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
version = sys.version_info[:2]
# The way back to a release before 0.9.0 includes its Python, because the models may have
# packages only for that one.
is_older_release = re.match(r"idunno-0\.[1-8]\.", wheel)
oldest, needed = ((3, 11), "3.11 to 3.14") if is_older_release else ((3, 14), "3.14")
if not oldest <= version <= (3, 14):
    sys.exit(f"{sys.executable} is Python {version[0]}.{version[1]}, but a node needs {needed}: {GET_PYTHON}")
head = "# Written by `idunno service install` for "
texts = {file.name: read(file) for file in Path("/etc/systemd/system").glob("*.service") if not file.is_symlink()}
units = [name for name, text in sorted(texts.items()) if text.startswith(f"{head}{node}. ")]
cluster = json.loads(read(node / "identity.json") or '{"cluster": ""}')["cluster"]
if sys.version_info.releaselevel != "final" and not (cluster and is_older_release):
    sys.exit(f"{sys.executable} is a pre-release: {GET_PYTHON}")
if find_spec("ensurepip") is None:  # only Debian and Ubuntu split it off
    command = f"sudo apt update && sudo apt install python3.{sys.version_info.minor}-venv"
    sys.exit(f"{sys.executable} cannot create environments: run `{command}`")
others = [name for name, text in texts.items() if text.startswith(head) and name not in units]
if others and not cluster:
    sys.exit(f"{others[0]} runs a node outside {node}: set idunno_dir to its directory, or remove that unit")
if len(units) > 1:
    sys.exit(f"{' and '.join(units)} are units of the same node: remove all but one")
if (node / "log/left").exists():
    sys.exit(f"this node has left the cluster: take the host out of the inventory, or delete {node} to join again")
found = {
    "python": [os.path.realpath(sys.executable), *version],
    "cluster": cluster,
    "owner": node.owner() if cluster else "",
    "unit": units[0] if units else "idunno.service",
    "has_unit": bool(units),
    "running": bool(cluster and units) and is_running(units[0]),
    "settings": read(node / "node.toml"),
    "has_tool": (prefix / "tool").exists(),
    "applied": "",
    "checked": True,
}
json.dump(found | json.loads(read(prefix / "state.json") or "{}"), sys.stdout)
