# Makes a node's directory, and joins a cluster with it.
# run.py runs the node.
#
# Rule 1: these functions are synchronous and have their own event loop. The command line calls
#         them, one at a time.
# Rule 2: the identity is written last, so that a half-made directory can be made again. An
#         interrupted join resumes with its original key and node id, because the cluster may know
#         them already, and then their name is taken.
# Rule 3: the link is tested before the cluster learns of the node. The connections have small
#         packets, so that one that loses large ones ends the join with that cause.
from __future__ import annotations

import asyncio
import logging
import secrets
import socket
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, Unauthenticated
from idunno.base.ids import NodeId, check_label
from idunno.base.os_errors import exists
from idunno.base.tasks import abandon
from idunno.base.version import VERSION
from idunno.consensus.storage.log import Log
from idunno.coordinator.api import ENROLL, HELLO, Enroll, EnrollResponse, Hello
from idunno.coordinator.leader.voter_policy import voters_of
from idunno.coordinator.state_machine.schema.commands import FORMAT, Entry, Genesis, encode_entry
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, NodeRecord, TokenRecord
from idunno.coordinator.views import member_address
from idunno.network.narrow import connect_narrow
from idunno.network.packets import measure_link
from idunno.node.directory.config import NodeConfig, load_config, parse_address
from idunno.node.directory.identity import (
    IDENTITY_FILE,
    Identity,
    KnownPeers,
    Secrets,
    check_empty,
    load_identity,
    load_secrets,
    make_directory,
    new_node_id,
    write_identity,
)
from idunno.node.members.self_fencing import has_left
from idunno.node.run import run_async
from idunno.node.services.address_check import NONCE_BYTES, check_reachable, judge_link
from idunno.node.system.disk import RealDisk, ThreadOffload, replace_file
from idunno.node.system.python import check_python
from idunno.wire.calls import Role
from idunno.wire.certificates import client_context, fingerprint, make_ca, make_key_and_csr, sign
from idunno.wire.tokens import make_token, parse_token

log = logging.getLogger("idunno.client")

FIRST_TOKEN_S: Final = 7 * 86_400
"""How long the token that `init` prints is valid: long enough to carry it to the other machines,
short enough that it may be forgotten."""
JOIN_TIMEOUT_S: Final = 30.0
JOINING_FILE: Final = "joining.json"


def make_cluster(directories: list[Path], configs: list[NodeConfig]) -> dict[str, str]:
    """Make a new cluster: its CA, its first nodes, and a token to join. Returns {cluster, token}.

    The first `voters_of(n)` nodes vote from the beginning. Entry 1, the genesis, has the same bytes
    in the log of each of them.
    """
    check_python()
    for directory in directories:
        check_empty(directory)
    ca_pem, ca_key_pem = make_ca()
    cluster, cluster_key = secrets.token_hex(16), secrets.token_bytes(32)
    now_ms = int(time.time() * 1000)
    text, token_id, secret_hash = make_token(fingerprint(ca_pem))
    voters = voters_of(len(configs))
    made: list[tuple[NodeRecord, Secrets]] = []
    for place, config in enumerate(configs):
        record = new_record(config)
        key_pem, csr_pem = make_key_and_csr(record.node)
        certificate_pem = sign(ca_pem, ca_key_pem, csr_pem, common_name=record.node, role=Role.NODE)
        record = msgspec.structs.replace(
            record, fingerprint=fingerprint(certificate_pem), voter=place < voters, since_ms=now_ms
        )
        held = Secrets(ca_pem, certificate_pem, key_pem, cluster_key, ca_key_pem if record.voter else None)
        made.append((record, held))
    records = tuple(record for record, _ in made)
    token = TokenRecord(
        token=token_id,
        role="node",
        secret_hash=secret_hash,
        expires_ms=now_ms + FIRST_TOKEN_S * 1000,
        created_by="init",
    )
    genesis = Genesis(
        cluster=cluster, nodes=records, cluster_key=cluster_key, tokens=(token,), machine_version=STATE_MACHINE_VERSION
    )
    entry = Entry(format=FORMAT, stamp_ms=now_ms, actor="init", role="node", request="", command=genesis)
    payload = encode_entry(entry)
    peers = KnownPeers([member_address(record) for record in records])
    for directory, config, (record, held) in zip(directories, configs, made, strict=True):
        make_directory(directory, config, held, peers)
        run_async(create_log(directory, payload if record.voter else None))
    # The directories count only from here on: a crash before this line leaves nothing that could
    # run.
    for directory, (record, _) in zip(directories, made, strict=True):
        write_identity(directory, Identity(1, cluster, record.node))
    return {"cluster": cluster, "token": text}


def new_record(config: NodeConfig) -> NodeRecord:
    """The record of a first node of a cluster, before it has a certificate."""
    return NodeRecord(
        node=new_node_id(),
        name=config.name,
        address=config.address,
        fingerprint=bytes(32),
        voter=True,
        slots=config.slots or 1,  # the node reports the number when it starts
        zone=config.zone,
        software=VERSION,
    )


async def create_log(directory: Path, payload: bytes | None) -> None:
    """Make a log that begins with the genesis, or an empty one that the leader will fill."""
    with closing(ThreadOffload(1, "log")) as offload:
        disk = RealDisk(str(directory), offload)
        for entry in await disk.list("log"):  # left by an attempt that did not write its identity
            await disk.remove(f"log/{entry.name}")
        await Log.create(disk, payload)


def init(directory: Path, listen: str, name: str | None = None, advertise: str = "", **settings: Any) -> dict[str, str]:
    """Make a new cluster of this one node. Returns {cluster, node, name, token, address,
    directory}."""
    config = NodeConfig(name=name or default_name(listen), listen=listen, advertise=advertise, **settings)
    made = make_cluster([directory], [config])
    node = load_identity(directory).node
    return {**made, "node": node, "name": config.name, "address": config.address, "directory": str(directory)}


def join(
    address: str,
    token: str,
    directory: Path,
    listen: str,
    name: str | None = None,
    advertise: str = "",
    **settings: Any,
) -> dict[str, str]:
    """Make `directory` a member of the cluster at `address`. Returns {cluster, node, name,
    address, directory}."""
    config = NodeConfig(name=name or default_name(listen), listen=listen, advertise=advertise, **settings)
    check_python()  # before the cluster gets a member that cannot start
    check_empty(directory)
    newcomer, ca_pem, response = run_async(enroll(address, token, directory, config))
    config = replace(config, name=response.name)  # the name that it got at the first attempt to join
    held = Secrets(ca_pem, response.certificate_pem, newcomer.key_pem, response.cluster_key)
    make_directory(directory, config, held, KnownPeers(response.members))
    run_async(create_log(directory, None))
    write_identity(directory, Identity(1, response.cluster, newcomer.node))
    (directory / JOINING_FILE).unlink()
    made = {"cluster": response.cluster, "node": newcomer.node, "name": config.name}
    return {**made, "address": config.address, "directory": str(directory)}


def existing(directory: Path, token: str | None) -> dict[str, str] | None:
    """The node that `directory` already has, if any: {cluster, node, name, directory}.

    Raises Conflict if it is not a member of the cluster that `token` is for.
    """
    if not exists(directory / IDENTITY_FILE):
        return None
    found, name = load_identity(directory), load_config(directory).name
    if has_left(directory):
        raise Conflict(f"the node in {directory} has left its cluster: use `idunno join --adopt`, or another --dir")
    if token is not None and parse_token(token).ca_fingerprint != fingerprint(load_secrets(directory).ca_pem):
        raise Conflict(f"{directory} belongs to another cluster than this token: check the token, or use another --dir")
    return {"cluster": found.cluster, "node": found.node, "name": name, "directory": str(directory)}


class Newcomer(msgspec.Struct, frozen=True):
    """`joining.json`: the identity that a join in progress has chosen for the new node."""

    ca_fingerprint: bytes
    node: NodeId
    key_pem: bytes
    csr_pem: bytes


def _newcomer(directory: Path, ca_fingerprint: bytes) -> Newcomer:
    """The node that an interrupted join to that cluster began with, or else a new one.

    It is on disk before the cluster learns of it.
    """
    path = directory / JOINING_FILE
    try:
        before = msgspec.json.decode(path.read_bytes(), type=Newcomer)
        if before.ca_fingerprint == ca_fingerprint:
            return before
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        pass  # then the cluster cannot know of a node either
    node = new_node_id()
    key_pem, csr_pem = make_key_and_csr(node)
    made = Newcomer(ca_fingerprint, node, key_pem, csr_pem)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(str(path), msgspec.json.encode(made))
    return made


@contextmanager
def _begun(directory: Path, ca_fingerprint: bytes) -> Iterator[Newcomer]:
    """Give the node of `_newcomer`, for the request that enrols it.

    If the request is refused, the cluster does not know the node, and the files that were made here
    are deleted again.
    """
    had_directory, had_newcomer = exists(directory), exists(directory / JOINING_FILE)
    try:
        yield _newcomer(directory, ca_fingerprint)
    except IdunnoError as error:
        if not error.may_have_happened and not had_newcomer:
            (directory / JOINING_FILE).unlink(missing_ok=True)
            if not had_directory:
                directory.rmdir()
        raise


async def enroll(
    address: str, token: str, directory: Path, config: NodeConfig, *, before: str = ""
) -> tuple[Newcomer, bytes, EnrollResponse]:
    """Enrol a new node. Returns the node, the cluster's CA, and the cluster's response.

    `before` is the cluster that the directory belonged to. It must be another one (Conflict).
    Raises DeadlineExceeded; after that, join again with the same directory.
    """
    try:
        async with asyncio.timeout(JOIN_TIMEOUT_S):
            return await _enroll(address, token, directory, config, before)
    except TimeoutError:
        raise DeadlineExceeded(
            f"{address} did not admit this node within {JOIN_TIMEOUT_S:g} s; join again with the same --dir"
        ) from None


async def _enroll(
    address: str, token: str, directory: Path, config: NodeConfig, before: str
) -> tuple[Newcomer, bytes, EnrollResponse]:
    parsed = parse_token(token)
    host, port = parse_address(address)
    # The first response is not trusted. It only brings the CA, which must have the fingerprint that
    # the token carries.
    async with await connect_narrow(host, port, client_context(None, None, None), timeout_s=10.0) as first:
        hello = await first.call(HELLO, Hello(), timeout_s=10.0)
    if fingerprint(hello.ca_pem) != parsed.ca_fingerprint:
        raise Unauthenticated(f"{address} does not belong to the cluster that this token is for: check the address")
    if before and hello.cluster == before:  # a node that has only just started does not know its cluster yet
        raise Conflict(
            f"{directory} already belongs to this cluster, {before[:8]}: start it with "
            f"`idunno node run --dir {directory}`"
        )
    async with await connect_narrow(host, port, client_context(None, None, hello.ca_pem), timeout_s=10.0) as second:
        nonce = secrets.token_bytes(NONCE_BYTES)
        there = asyncio.ensure_future(measure_link(host, port))
        try:
            back = await check_reachable(second, token=token, listen=config.listen, address=config.address, nonce=nonce)
            for warning in judge_link(address, await there, back):
                log.warning("warning: %s", warning)
        finally:
            await abandon(there)
        with _begun(directory, parsed.ca_fingerprint) as newcomer:
            request = Enroll(
                token=token,
                csr_pem=newcomer.csr_pem,
                name=config.name,
                node=newcomer.node,
                address=config.address,
                slots=config.slots or 1,  # the node reports the number when it starts
                zone=config.zone,
                software=VERSION,
            )
            response = await second.call(ENROLL, request, timeout_s=20.0)
    return newcomer, hello.ca_pem, response


def default_name(listen: str) -> str:
    _, port = parse_address(listen)
    return check_label("node", f"{socket.gethostname().split('.')[0][:50]}-{port}")
