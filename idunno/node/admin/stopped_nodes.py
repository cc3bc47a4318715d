# What `idunno doctor` finds in the directories of nodes on
# this machine that do not respond.
from __future__ import annotations

import asyncio
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from idunno.base.errors import WHEN_MOVED, IdunnoError
from idunno.base.installing.units import start_command
from idunno.base.os_errors import exists
from idunno.coordinator.api import MemberAddress
from idunno.features.doctor.api import Finding
from idunno.features.doctor.core.findings import Facts, of_machines
from idunno.features.doctor.service.steps import why_no_tcp
from idunno.node.admin.background import last_output
from idunno.node.admin.up_and_down import port_problem
from idunno.node.admin.up_directory import existing_nodes
from idunno.node.directory.config import NodeConfig, load_config
from idunno.node.directory.examination import examine
from idunno.node.directory.holder import find_holder, has_died
from idunno.node.directory.identity import UP_FILE, check_settled, load_identity, load_peers, load_secrets
from idunno.node.members.self_fencing import has_left


def check_directory(directory: Path, *, cluster_answers: bool) -> list[Finding]:
    """Check the node of `directory`, or those of a directory of `up`.

    If the cluster responds, it checks the nodes that run, and the links.
    """
    nodes = [node for node in existing_nodes(directory) or [directory] if not has_left(node)]
    findings: list[Finding] = []
    machines: list[Facts] = []
    own: set[str] = set()
    others: dict[str, MemberAddress] = {}
    for node in nodes:
        runs = find_holder(node) is not None
        if runs and cluster_answers:
            continue
        try:
            config = load_config(node)
            check_settled(node)
            own.add(load_identity(node).node)
            load_secrets(node)
            others |= {one.node: one for one in load_peers(node).members}
        except IdunnoError as error:
            findings.append(Finding("nodes", "problem", str(error), "fix that, then start it", node.name))
            continue
        machines.append(examine(node, config))
        findings += _process(node, config, runs=runs)
    if machines and not cluster_answers:
        findings += asyncio.run(_others([other for node, other in others.items() if node not in own]))
        if not any(finding.check == "ports" for finding in findings):
            findings.append(Finding("ports", "ok", "no other program uses the ports of these nodes"))
    return findings + [one for one in of_machines(machines) if one.level != "ok" or not cluster_answers]


def _process(node: Path, config: NodeConfig, *, runs: bool) -> Iterator[Finding]:
    if runs:
        step = f"see {node}/logs/node.jsonl; if it hangs, end the process in {node}/node.pid and start it again"
        yield Finding("nodes", "warning", "it is running, but does not respond", step, config.name)
        return
    is_local = exists(node.parent / UP_FILE)
    start = f"idunno {'up' if is_local else 'node run'} --dir {shlex.quote(str(node.parent if is_local else node))}"
    text = f"it has died: {last_output(node)}" if has_died(node) else "it is not running"
    yield Finding("nodes", "problem", text, f"run `{start_command(node) or start}`", config.name)
    if problem := port_problem(config):
        step = "stop the program that uses it (`ss -tulpn` names it), or change the address in node.toml"
        yield Finding("ports", "problem", problem[0], step, config.name)


async def _others(members: Sequence[MemberAddress]) -> list[Finding]:
    """Whether this machine reaches the members that its nodes knew last."""
    pairs = [(member.name, member.address) for member in members]
    whys = await asyncio.gather(*(why_no_tcp(address) for _, address in pairs))
    step = f"start that node, or open its port for TCP and UDP; {WHEN_MOVED}"
    found = [
        Finding("links", "problem", f"this machine cannot reach it at {address} over TCP: {why}", step, name)
        for (name, address), why in zip(pairs, whys, strict=True)
        if why
    ]
    return found or [Finding("links", "ok", "this machine reaches all other members over TCP")] * bool(pairs)
