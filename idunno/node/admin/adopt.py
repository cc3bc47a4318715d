# `idunno join --adopt`: the directory of another cluster's node
# becomes that of a new node, which keeps its blocks.
#
# Rule 1: nothing of the old identity is used. The node gets another node id, an empty log, and the
#         new cluster's keys. The old files are put aside.
# Rule 2: every block is read, because only its content counts. A block whose content does not match
#         its name goes to quarantine/ before the node reports any block.
# Rule 3: the node is enrolled first, and its directory is switched after that (identity_switch.py).
#         If the command is interrupted, running it again continues with the same new node.
from __future__ import annotations

import asyncio
import os
import secrets
from dataclasses import replace
from pathlib import Path
from typing import Any

from blake3 import blake3

from idunno.base.descriptors import sync_directory
from idunno.base.times import iso_time
from idunno.coordinator.api import EnrollResponse
from idunno.node.admin import identity_switch
from idunno.node.admin.init_and_join import Newcomer, create_log, enroll
from idunno.node.admin.new_cluster import carry_out, now_ms
from idunno.node.admin.recover import locked
from idunno.node.admin.survivors import blocks_of
from idunno.node.directory.config import CONFIG_FILE, NodeConfig, load_config, save_config
from idunno.node.directory.identity import (
    IDENTITY_FILE,
    PEERS_FILE,
    Identity,
    KnownPeers,
    Secrets,
    load_identity,
    write_identity,
    write_keys_and_peers,
)
from idunno.node.members.self_fencing import has_left
from idunno.node.run import run_async
from idunno.node.system.python import check_python

NAMES = (IDENTITY_FILE, "log", "ca.pem", "node.pem", "node.key", "cluster.key", PEERS_FILE, CONFIG_FILE)
READ_BYTES = 1024 * 1024


def adopt(
    address: str, token: str, directory: Path, *, step: identity_switch.Step = identity_switch.quiet, **settings: Any
) -> dict[str, Any]:
    """Make the node of `directory` a member of the cluster at `address`. Do not call this in an
    event loop. `settings` replace those of its node.toml.

    Returns {cluster, node, name, directory, blocks, quarantined, aside}.
    Raises Conflict, InvalidArgument, and what joining raises.
    """
    check_python()
    with locked([directory]):
        begun = identity_switch.decided(directory)
        if begun is not None:
            identity_switch.finish(directory, step)
            return _result(directory, begun, 0, 0)
        old = load_identity(directory)
        config = replace(load_config(directory), **settings)
        step("enrol")
        before = "" if has_left(directory) else old.cluster  # a node that has left may come back as a new one
        newcomer, ca_pem, response = run_async(enroll(address, token, directory, config, before=before))
        step("read the blocks")
        good, bad = count_blocks(directory)
        parties = [identity_switch.Party(newcomer.node, response.name)]
        recovery, at = secrets.token_hex(8), iso_time(now_ms())
        plan = identity_switch.Plan.of("adopt", recovery, response.cluster, old.cluster, parties, list(NAMES), at)
        config = replace(config, name=response.name)
        identity_switch.prepare(directory, plan, lambda place: _fill(place, config, newcomer, ca_pem, response), step)
        carry_out([directory], step)
        return _result(directory, plan, good, bad)


def _result(directory: Path, plan: identity_switch.Plan, good: int, bad: int) -> dict[str, Any]:
    identity = load_identity(directory)
    return {
        "cluster": identity.cluster,
        "node": identity.node,
        "name": load_config(directory).name,
        "directory": str(directory),
        "blocks": good,
        "quarantined": bad,
        "aside": plan.aside,
    }


def _fill(place: Path, config: NodeConfig, newcomer: Newcomer, ca_pem: bytes, response: EnrollResponse) -> None:
    held = Secrets(ca_pem, response.certificate_pem, newcomer.key_pem, response.cluster_key)
    write_keys_and_peers(place, held, KnownPeers(response.members))
    write_identity(place, Identity(1, response.cluster, newcomer.node))
    save_config(place, config)
    asyncio.run(create_log(place, None))


def _is_right(path: Path) -> bool:
    """Whether the content of a block matches its name. An unreadable block does not."""
    digest = blake3()
    try:
        with open(path, "rb") as file:
            while piece := file.read(READ_BYTES):
                digest.update(piece)
    except OSError:
        return False
    return digest.hexdigest() == path.name


def count_blocks(directory: Path) -> tuple[int, int]:
    """Check all blocks, and move bad ones to quarantine/. Returns (good, bad). Raises OSError."""
    blocks = [directory / "blocks" / block[:2] / block for block, _ in blocks_of(directory)]
    bad = 0
    for path in blocks:
        if not _is_right(path):
            quarantine = directory / "quarantine"
            quarantine.mkdir(mode=0o700, exist_ok=True)
            os.rename(path, quarantine / path.name)
            sync_directory(str(quarantine))
            sync_directory(str(path.parent))
            bad += 1
    return len(blocks) - bad, bad
