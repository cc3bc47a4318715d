# `idunno up` and `idunno down`: a cluster of processes on this
# one machine.
#
# Rule 1: `up` is idempotent. It makes the nodes that are missing, starts those that are not
#         running, and waits until the cluster is ready.
# Rule 2: if `up` was interrupted while it made a cluster, the next one makes it again from the
#         start. None of those nodes has ever run.
# Rule 3: when other nodes of this directory were recovered as a new cluster, a node of the old one
#         is not started. The others would only notify it of the recovery, and it would end.
# Rule 4: the restarter does not run while `up` or `down` works, so only one of them starts nodes.
from __future__ import annotations

import asyncio
import signal
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.base.descriptors import sync_directory
from idunno.base.errors import Conflict, DiskFailed, IdunnoError, Incompatible, InvalidArgument
from idunno.base.os_errors import exists, is_dir
from idunno.coordinator.api import Member
from idunno.models.hosted.needs import NO_LABELS, checked_labels
from idunno.node.admin.background import NodeForks, NodeProcess
from idunno.node.admin.init_and_join import make_cluster
from idunno.node.admin.local_ports import HOST, bind_problem, free_addresses, parse_served, ports_of, with_served
from idunno.node.admin.readiness import ALL_LEFT, ask, raise_version, until_ready
from idunno.node.admin.restarter import start_restarter, stop_restarter
from idunno.node.admin.up_directory import (
    UNFINISHED_FILE,
    check_cluster,
    check_no_node,
    empty_directory,
    entries,
    exclusive,
    existing_nodes,
    half_made,
)
from idunno.node.app_stops import STOP_STATE, StopState, kills_at_stop
from idunno.node.directory.config import (
    CONFIG_FILE,
    STOP_S,
    NodeConfig,
    change_setting,
    http_addresses,
    load_config,
    parse_address,
)
from idunno.node.directory.holder import ELSEWHERE, find_holder, signal_holder
from idunno.node.directory.identity import BOOT_FILE, UP_FILE, check_owner, load_identity, running_pid
from idunno.node.gateway.addresses import HTTP_ADDRESSES
from idunno.node.members.recovered_cluster import load_succession
from idunno.node.members.self_fencing import has_left
from idunno.node.run import run_async
from idunno.node.system.cores import usable_cores
from idunno.node.system.disk import replace_file
from idunno.node.system.python import check_python
from idunno.sandbox.volumes.layout import VOLUMES
from idunno.wire.calls import Empty

NODES_MAX: Final = 100
"""The most nodes on one machine. Each takes about 70 MB."""
WARM_NODES_MAX: Final = 5
"""With more nodes on one machine, none keeps a process ready for its next model."""
LATE_S: Final = 5.0
"""A node that takes this much longer to stop than its settings allow is killed."""
ASK_S: Final = 3.0


class LocalCluster(msgspec.Struct, frozen=True):
    """`cluster.json`. From its addresses a client can tell that HOST:PORT means this directory."""

    cluster: str
    nodes: list[str]
    addresses: list[str]


class NodeStops(msgspec.Struct, frozen=True):
    """How many nodes stopped by themselves, how many were killed, and which apps were."""

    stopped: int = 0
    killed: int = 0
    warnings: list[str] = []


def up(
    directory: Path,
    nodes: int | None = None,
    port: int | None = None,
    http: int | None = None,
    *,
    restart: bool = False,
    serve: Sequence[str] = (),
    labels: Sequence[str] = (),
    timeout_s: float | None = None,
) -> dict[str, Any]:
    """Start the cluster of `directory`. If there is none, make one first.

    A new cluster has `nodes` (5) nodes, with ports from `port` (7400) on, and with ports for HTTP
    from `http` on (free ones from 8000 on). Returns {cluster, scheduler, members: [...], seconds,
    started, gone, outlived, machine_version, held_back, restart, served, moved}. `gone` names the
    nodes that left or were removed, and `outlived` those whose cluster was recovered without them;
    neither kind runs. `held_back` is why the state machine version is older. `restart`: nodes that
    die are started again, until `down`. `serve`: addresses of other protocols to add
    (local_ports.py); `served` has all of them, by node. `moved`: by node, its own HTTP address and
    the one that it took because that was in use. `labels`: as NODE:LABEL. `timeout_s`: for the
    nodes to start and agree. Raises InvalidArgument, Conflict, DeadlineExceeded, Incompatible.
    """
    check_python()
    directory = directory.absolute()
    check_no_node(directory, f"`idunno node run --dir {directory}` starts it")
    for node in existing_nodes(directory):
        check_owner(node)
    with exclusive(directory):
        restarts = stop_restarter(directory)
        try:
            with NodeForks(directory) as forks:
                response = _up(directory, forks, nodes, port, http, serve, labels, timeout_s)
            restarts = restarts or restart
        finally:
            if restarts:
                start_restarter(directory)
    return {**response, "restart": restarts}


def _up(
    directory: Path,
    forks: NodeForks,
    nodes: int | None,
    port: int | None,
    http: int | None,
    serve: Sequence[str],
    labels: Sequence[str],
    timeout_s: float | None,
) -> dict[str, Any]:
    began_s = time.monotonic()
    found = existing_nodes(directory)
    if begun := half_made(directory):
        for node in found:
            if node.name in begun and not any(exists(other / BOOT_FILE) for other in found):
                empty_directory(node)
        found = existing_nodes(directory)
    if not found:
        found = _make(directory, 5 if nodes is None else nodes, 7400 if port is None else port, http, serve, labels)
    elif nodes is not None and nodes != len(found):
        raise Conflict(
            f"{directory} contains a cluster of {len(found)} nodes; `idunno join` adds a node, "
            "and another --dir makes another cluster"
        )
    elif port is not None and port != (begins := _first_port(found[0])):
        raise Conflict(
            f"{directory} contains a cluster whose ports begin at {begins}: leave out --port, or choose another --dir"
        )
    elif http is not None and (now := load_config(found[0]).http.split(",")[0]) != f"{HOST}:{http}":
        raise Conflict(
            f"{directory} contains a cluster whose first node serves HTTP at {now.removesuffix('+')}: leave out "
            f"--http, or set `http` in {CONFIG_FILE} of each node"
        )
    outlived = _outlived(found)
    left = [node for node in found if has_left(node)]
    found = [node for node in found if node not in outlived and node not in left]
    if not found:
        raise Conflict(ALL_LEFT)
    stops = _change_settings(found, serve, labels) if serve or labels else NodeStops()
    stopped = [node for node in found if find_holder(node) is None]
    for node in stopped:
        _check_port(load_config(node))
    processes: dict[Path, NodeProcess] = {}
    starts = ((node, forks.start(node)) for node in stopped)
    try:
        members, scheduler, cluster, gone = run_async(until_ready(found, processes, starts, timeout_s))
        version, held_back = run_async(raise_version(next(node for node in found if node.name not in gone)))
        members = run_async(_with_addresses(members, stopped))
    except BaseException:
        for process in processes.values():  # do not leave a half-started cluster running
            process.terminate()
        raise
    return {
        "cluster": cluster,
        "scheduler": scheduler,
        "members": msgspec.to_builtins(members),
        "seconds": round(time.monotonic() - began_s, 3),
        "started": sum(node.name not in gone for node in stopped),
        "gone": [*(node.name for node in left), *gone],
        "outlived": [node.name for node in outlived],
        "machine_version": version,
        "held_back": held_back,
        "served": {
            node.name: [str(one) for one in http_addresses(load_config(node).http) if one.protocol] for node in found
        },
        "moved": {node.name: pair for node in stopped if (pair := _moved(node, members))},
        "warnings": stops.warnings,
    }


def _change_settings(nodes: list[Path], serve: Sequence[str], labels: Sequence[str]) -> NodeStops:
    """Store the addresses and labels, and stop the running nodes whose settings this changes."""
    before = [load_config(node) for node in nodes]
    after = _with_labels(with_served(before, parse_served(serve, len(nodes))), labels)
    changed = {node: new for node, old, new in zip(nodes, before, after, strict=True) if new != old}
    if elsewhere := [node.name for node in changed if node.name in _elsewhere(node.parent)]:
        option = "--serve" if serve else "--label"
        raise Conflict(f"{option} must restart {', '.join(elsewhere)}, running {ELSEWHERE}: stop it there first")
    stops = stop_nodes(list(changed))
    for node, config in changed.items():
        for name in ("http", "labels"):
            if getattr(config, name) != getattr(load_config(node), name):
                change_setting(node, name, getattr(config, name))
    return stops


def _with_labels(configs: list[NodeConfig], given: Sequence[str]) -> list[NodeConfig]:
    """Nodes that `given` does not name keep theirs. Raises InvalidArgument."""
    by_node: dict[str, list[str]] = {config.name: [] for config in configs}
    for text in given:
        name, _, label = text.partition(":")
        if name not in by_node or not label:
            raise InvalidArgument(f"`--label {text[:80]}`: write NODE:LABEL, where NODE is one of {', '.join(by_node)}")
        by_node[name].append(label)

    def labelled(config: NodeConfig, labels: str) -> NodeConfig:
        return replace(config, labels="" if labels == NO_LABELS else ", ".join(checked_labels(labels)))

    return [labelled(config, ",".join(by_node[config.name])) if by_node[config.name] else config for config in configs]


async def _with_addresses(members: list[Member], started: list[Path]) -> list[Member]:
    """The members, with the HTTP addresses that started nodes have now. Others may remember old
    ones."""
    by_name = {member.name: member for member in members}
    for node in started:
        if node.name in by_name:
            with suppress(IdunnoError):  # the scheduler's list is nearly always right
                own = await ask(node, HTTP_ADDRESSES, Empty())
                http = " ".join(own.http)
                by_name[node.name] = msgspec.structs.replace(by_name[node.name], http=http, urls=own.urls)
    return list(by_name.values())


def _moved(node: Path, members: list[Member]) -> dict[str, str]:
    """The node's own HTTP address and the one that it has now; {} if they are the same."""
    config = load_config(node)
    now = next((member.http.split() for member in members if member.name == config.name), [])
    for own, address in zip((one for one in http_addresses(config.http) if not one.protocol), now, strict=False):
        if own.port != parse_address(address)[1]:
            return {"own": str(own).removesuffix("+"), "now": address}
    return {}


def _outlived(nodes: list[Path]) -> list[Path]:
    """The nodes that rule 3 does not start.

    The survivors' directories tell which ones these are. If an outlived majority were started, it
    would elect a scheduler before it learns of the recovery.
    """
    past = {succession.cluster for node in nodes for succession in load_succession(node)}
    return [node for node in nodes if load_identity(node).cluster in past]


def _first_port(node: Path) -> int:
    """The first port of the cluster that the node was made with."""
    return parse_address(load_config(node).listen)[1] - int(node.name[1:]) + 1


def _make(
    directory: Path, nodes: int, port: int, http: int | None, serve: Sequence[str], labels: Sequence[str] = ()
) -> list[Path]:
    if not 1 <= nodes <= NODES_MAX:
        raise InvalidArgument(f"--nodes {nodes}: one machine runs 1 to {NODES_MAX}")
    if not 1 <= port <= 65535 - nodes:
        raise InvalidArgument(f"--port {port}: {nodes} ports from there must be at most 65535")
    if http is not None and not 1 <= http <= 65535 - nodes:
        raise InvalidArgument(f"--http {http}: {nodes} ports from there must be at most 65535")
    # These nodes share one machine, so each computes with its part of the cores, and many keep no
    # warm processes.
    cores = max(1, usable_cores() // nodes)
    served = parse_served(serve, nodes)
    free = free_addresses({*ports_of(served), *range(port, port + nodes)})
    configs = [
        NodeConfig(
            name=f"n{i + 1}",
            listen=f"127.0.0.1:{port + i}",
            cores=cores,
            warm_runner=nodes <= WARM_NODES_MAX,
            http=str(next(free)) if http is None else f"{HOST}:{http + i}",
        )
        for i in range(nodes)
    ]
    configs = _with_labels(with_served(configs, served), labels)
    for config in configs:
        _check_port(config)
    return create_nodes(directory, configs)


def create_nodes(directory: Path, configs: list[NodeConfig]) -> list[Path]:
    """Make the directories of a new cluster's nodes, without starting them. Raises Conflict."""
    directories = [directory / config.name for config in configs]
    begun = half_made(directory)
    for node in directories:
        if node.name in begun:  # an `up` was interrupted before it wrote the identities
            empty_directory(node)
        elif exists(node) and (not is_dir(node) or entries(node)):
            raise Conflict(
                f"{node} exists already, but is not a node of a cluster: move it away, or choose another --dir"
            )
    replace_file(str(directory / UNFINISHED_FILE), "\n".join(config.name for config in configs).encode())
    made = make_cluster(directories, configs)
    about = LocalCluster(made["cluster"], [c.name for c in configs], [c.address for c in configs])
    replace_file(str(directory / UP_FILE), msgspec.json.format(msgspec.json.encode(about)))
    (directory / UNFINISHED_FILE).unlink()
    sync_directory(str(directory))
    return directories


def _check_port(config: NodeConfig) -> None:
    """Raises Conflict if the node could not listen where it must."""
    if (problem := port_problem(config)) is not None:
        text, option = problem
        raise Conflict(f"{text}; stop the program that uses it, or choose other ports with {option} and another --dir")


def port_problem(config: NodeConfig) -> tuple[str, str] | None:
    """Why the node could not listen where it must, and the option of `up` that chose that port."""
    kinds = (socket.SOCK_STREAM, socket.SOCK_DGRAM)
    wanted = [(*parse_address(config.listen), kind, "--port") for kind in kinds]
    chosen = [one for one in http_addresses(config.http) if not one.or_next]
    wanted += [(one.host, one.port, kinds[0], "--serve" if one.protocol else "--http") for one in chosen]
    for host, port, kind, option in wanted:
        if problem := bind_problem(host, port, kind):
            where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            return f"{where} cannot be used for node {config.name}: {problem}", option
    return None


def down(directory: Path, purge: bool = False) -> dict[str, Any]:
    """Stop every node of `directory`. With `purge`, also delete what `up` made.

    A purge deletes `directory` itself if nothing else is in it. Returns {stopped, killed, purged,
    directory, nodes, elsewhere, warnings}. `nodes` counts all nodes. `elsewhere` names the nodes
    that run, but not as a process that can be seen from here; if there are any, nothing is deleted.
    `warnings` are about apps that were killed. Raises InvalidArgument, DiskFailed.
    """
    directory = directory.absolute()
    check_cluster(directory)
    if not purge:
        return _down(directory)
    from idunno.node.admin.purge import delete_cluster  # with the code for Podman, which would slow `up`

    with exclusive(directory):
        if elsewhere := _elsewhere(directory):
            return _result(directory, elsewhere, NodeStops())
        done = _down(directory)
        try:
            delete_cluster(directory)
        except OSError as error:
            raise DiskFailed(
                f"{error.filename or directory} cannot be deleted: {error.strerror}; delete it by hand"
            ) from None
    return {**done, "purged": True}


def _elsewhere(directory: Path) -> list[str]:
    holders = {node.name: find_holder(node) for node in existing_nodes(directory)}
    return [name for name, holder in holders.items() if holder is not None and holder.pid is None]


def _result(directory: Path, elsewhere: list[str], stops: NodeStops) -> dict[str, Any]:
    return {
        **msgspec.structs.asdict(stops),
        "purged": False,
        "directory": str(directory),
        "nodes": len(existing_nodes(directory)),
        "elsewhere": elsewhere,
    }


def _down(directory: Path) -> dict[str, Any]:
    stop_restarter(directory)
    stops = stop_nodes(existing_nodes(directory))
    return _result(directory, _elsewhere(directory), stops)


def stop_nodes(nodes: list[Path]) -> NodeStops:
    """Stop those that run."""
    # The others keep the quorum only for a holder that has its signal already.
    holders_first = sorted(nodes, key=lambda node: not any((node / VOLUMES).glob("*")))
    running = {node: pid for node in holders_first if (pid := running_pid(node)) is not None}
    for node, pid in running.items():
        signal_holder(node, pid, signal.SIGTERM)
    left = run_async(_until_stopped(running))
    killed = sum(signal_holder(node, pid, signal.SIGKILL) for node, pid in left.items())
    if left:
        run_async(_until_gone(left, 5.0))
    return NodeStops(len(running) - killed, killed, [line for node in running for line in kills_at_stop(node)])


async def stop_state(node: Path) -> StopState:
    try:
        return await ask(node, STOP_STATE, Empty(), ASK_S)
    except Incompatible:  # it cannot be asked, but its apps may be saving their data
        return StopState(has_apps=True, left_s=_stop_s(node))
    except IdunnoError:  # it hangs, or is about to exit
        return StopState(has_apps=False, left_s=0.0)


async def _until_stopped(running: dict[Path, int]) -> dict[Path, int]:
    """Returns the nodes that are late. Only one that reports its stop gets the time for apps."""
    clock = asyncio.get_running_loop().time
    usual_end_s = clock() + max((_stop_s(node, with_apps=False) for node in running), default=0)
    reported_ends_s: dict[Path, float] = {}

    async def ask_for_end(node: Path) -> None:
        if node not in reported_ends_s and (left_s := (await stop_state(node)).left_s):
            reported_ends_s[node] = clock() + left_s

    while running := await _until_gone(running, 1.0):
        if clock() >= max(reported_ends_s.get(node, usual_end_s) for node in running) + LATE_S:
            break
        await asyncio.gather(*map(ask_for_end, running))
    return running


def _stop_s(node: Path, *, with_apps: bool = True) -> int:
    try:
        config = load_config(node)
        return (config if with_apps else replace(config, app_stop_s=0)).stop_s
    except InvalidArgument:  # the file was edited while the node ran, which must not keep it from being stopped
        return STOP_S


async def _until_gone(running: dict[Path, int], timeout_s: float) -> dict[Path, int]:
    loop = asyncio.get_running_loop()
    end_s = loop.time() + timeout_s
    left = dict(running)
    while left and loop.time() < end_s:
        left = {node: pid for node, pid in left.items() if running_pid(node) == pid}
        if left:
            await asyncio.sleep(0.05)
    return left
