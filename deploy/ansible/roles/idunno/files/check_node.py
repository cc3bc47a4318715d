"""Fails if the release that runs it could not take over a node, before that node is stopped.

Arguments: the node's directory, whether it has a unit, and the text of its new node.toml.
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from dataclasses import fields
from pathlib import Path

from idunno.base.errors import IdunnoError
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.node.directory.config import NodeConfig, load_config
from idunno.node.directory.holder import find_holder

node, has_unit, text = Path(sys.argv[1]), sys.argv[2] == "True", sys.argv[3]
with tempfile.TemporaryDirectory() as folder:
    Path(folder, "node.toml").write_text(text, encoding="utf-8")
    try:
        load_config(Path(folder))
    except IdunnoError as error:
        sys.exit(f"correct the inventory: {str(error).removeprefix(folder + '/')}")
if not (node / "identity.json").exists():
    sys.exit()
if not has_unit and find_holder(node) is not None:
    sys.exit("this node runs without a system unit: stop it, and run the playbook with --limit for this host")

# A node that does not respond is down already, and the check after its start decides.
ask = [Path(sys.executable).with_name("idunno"), "status", f"--cluster={node}", "--json", "--timeout=10"]
status = subprocess.run(ask, capture_output=True, timeout=120, check=False)
if status.returncode == 0 and (needed := json.loads(status.stdout)["machine_version"]) > STATE_MACHINE_VERSION:
    sys.exit(f"the cluster has state machine version {needed}, which this wheel does not support: use a newer one")

old_text = (node / "node.toml").read_text(encoding="utf-8")
old, new = tomllib.loads(old_text), tomllib.loads(text)
if old["name"] != new["name"]:
    sys.exit(f"a node keeps its name: set idunno_name to {old['name']}")
if old_text.splitlines()[0] != text.splitlines()[0]:  # the playbook has not written it
    usual = {field.name: field.default for field in fields(NodeConfig)} | {"advertise": old["listen"]}
    if lost := {key: value for key, value in old.items() if value not in ("", usual.get(key), new.get(key))}:
        sys.exit(f"the playbook would replace these settings of {node}/node.toml: add {lost} to idunno_settings")
