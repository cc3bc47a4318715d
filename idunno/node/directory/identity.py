# The node that a data directory belongs to, and its secrets.
#
# Rule 1: a node id is minted once per directory and never reused; an empty directory is a new node.
# Rule 2: `identity.json` is written last: a directory without it is unfinished and may be filled
#         again.
# Rule 3: every start increments the boot number, durably, before the first packet leaves.
from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import secrets
import shlex
import time
from pathlib import Path
from typing import IO, Final

import msgspec

from idunno.base.errors import Conflict, Corrupt, Incompatible, PermissionDenied
from idunno.base.ids import NodeId
from idunno.base.os_errors import exists, naming
from idunno.consensus.storage.disk_reserve import LEAST_BYTES, RESERVE_PATH
from idunno.coordinator.api import MemberAddress
from idunno.node.directory.config import CONFIG_FILE, NodeConfig, no_node, save_config
from idunno.node.directory.holder import ELSEWHERE, PID_FILE, find_holder
from idunno.node.system.disk import replace_file

FORMAT: Final = 1
IDENTITY_FILE: Final = "identity.json"
PEERS_FILE: Final = "peers.json"
BOOT_FILE: Final = "boot"
UP_FILE: Final = "cluster.json"
"""This file marks a directory of `idunno up`, which holds the directories of its nodes."""
FOLDERS: Final = ("logs", "blocks", "small", "cache", "models", "tmp")
"""The folders that stay with the directory when it becomes another node's."""
KEYS: Final = ("ca.pem", "node.pem", "node.key", "cluster.key", "ca.key")
MADE: Final = frozenset({"log", *FOLDERS, *KEYS, CONFIG_FILE, PEERS_FILE, IDENTITY_FILE})
"""Everything that a directory holds before the first start of its node."""
DECIDED: Final = "recovering"
"""This folder exists while a directory becomes another node's (identity_switch.py)."""
LOCK_WAIT_S: Final = 1.0
"""A lock held for longer belongs to a node; a check by `find_holder` is shorter."""
LOCK_RETRY_S: Final = 0.01


class Identity(msgspec.Struct, frozen=True):
    format: int
    cluster: str
    node: NodeId


class KnownPeers(msgspec.Struct, frozen=True):
    """The last roster that this node knew: the nodes to talk to until the log is replayed."""

    members: list[MemberAddress]


class Secrets(msgspec.Struct, frozen=True):
    """The secrets in a node's directory. Each has a file of its own, with mode 0600."""

    ca_pem: bytes
    certificate_pem: bytes
    key_pem: bytes
    cluster_key: bytes  # 32 bytes
    ca_key_pem: bytes | None = None  # voters have it, because any of them may become the leader that signs


def new_node_id() -> NodeId:
    return NodeId(secrets.token_hex(8))


def check_empty(directory: Path) -> None:
    """Raises Conflict when the directory belongs to a node already, and PermissionDenied."""
    check_owner(directory)
    check_settled(directory)
    if exists(directory / IDENTITY_FILE):
        found = load_identity(directory)
        raise Conflict(
            f"{directory} already belongs to node {found.node} of cluster {found.cluster[:8]}; "
            "start it with `idunno node run`, or choose another directory"
        )
    if exists(directory / UP_FILE):
        raise Conflict(
            f"{directory} contains a cluster of `idunno up`, which commands could no longer find: "
            "choose another directory"
        )


def check_owner(directory: Path) -> None:
    """Call this before writing into a node's directory. Raises PermissionDenied."""
    # Root may make its own node in another user's folder, such as a container's volume.
    identity = directory / IDENTITY_FILE
    owner = identity.stat().st_uid if exists(identity) else 0
    if owner and os.geteuid() == 0:
        raise PermissionDenied(
            f"{directory} belongs to user id {owner}, who could not read the files that root writes there: "
            f"run this with `sudo -u '#{owner}'`, or first `chown -R root {shlex.quote(str(directory))}`"
            + _without_images(directory)
        )


def _without_images(directory: Path) -> str:
    """The step that a change of owner also needs, because it ruins unpacked images."""
    images = directory / "containers"
    return f", and delete {images}, which the node fills again" if os.path.exists(images) else ""


def check_settled(directory: Path) -> None:
    """Raises PermissionDenied if another user ran the node; Conflict during a recovery."""
    if exists(boot := directory / BOOT_FILE) and not os.access(boot, os.R_OK):
        raise PermissionDenied(
            f"user id {boot.stat().st_uid} has run the node of {directory}, and you cannot read its files: "
            f"run this as that user, or `sudo chown -R {os.geteuid()} {shlex.quote(str(directory))}`"
            + _without_images(directory)
        )
    if exists(directory / DECIDED):
        raise Conflict(
            f"a change of the identity of {directory} was interrupted; `idunno recover --dir {directory}` finishes it"
        )


def make_directory(directory: Path, config: NodeConfig, held: Secrets, peers: KnownPeers) -> None:
    """Make everything except the identity, which `write_identity` adds at the very end."""
    for name in ("", "log", *FOLDERS):
        (directory / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    save_config(directory, config)
    write_keys_and_peers(directory, held, peers)


def write_keys_and_peers(directory: Path, held: Secrets, peers: KnownPeers) -> None:
    files = {"ca.pem": held.ca_pem, "node.pem": held.certificate_pem, "node.key": held.key_pem}
    files["cluster.key"] = held.cluster_key.hex().encode()
    if held.ca_key_pem is not None:
        files["ca.key"] = held.ca_key_pem
    for name, content in files.items():
        replace_file(str(directory / name), content)
    replace_file(str(directory / PEERS_FILE), encode_peers(peers))


def write_identity(directory: Path, identity: Identity) -> None:
    replace_file(str(directory / IDENTITY_FILE), msgspec.json.format(msgspec.json.encode(identity)))


def encode_peers(peers: KnownPeers) -> bytes:
    return msgspec.json.format(msgspec.json.encode(peers))


def load_identity(directory: Path) -> Identity:
    path = directory / IDENTITY_FILE
    try:
        found = msgspec.json.decode(path.read_bytes(), type=Identity)
    except FileNotFoundError:
        raise no_node(directory) from None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"{path} is damaged ({error}): restore it, or join again with an empty directory") from None
    if found.format != FORMAT:
        raise Incompatible(
            f"{path} has format {found.format}, but this version reads {FORMAT}: use the idunno that wrote it"
        )
    if not re.fullmatch(r"[0-9a-f]{16}", found.node) or not re.fullmatch(r"[0-9a-f]{32}", found.cluster):
        raise Corrupt(
            f"{path} does not contain the ids of node and cluster: restore it, or join again with an empty directory"
        )
    return found


def load_secrets(directory: Path) -> Secrets:
    def read(name: str) -> bytes:
        try:
            return (directory / name).read_bytes()
        except FileNotFoundError:
            raise Corrupt(f"{directory / name} is missing: restore it, or join again with an empty directory") from None

    try:
        cluster_key = bytes.fromhex(read("cluster.key").decode().strip())
    except ValueError:
        cluster_key = b""
    if len(cluster_key) != 32:
        raise Corrupt(f"{directory / 'cluster.key'} is damaged: restore it, or join again with an empty directory")
    ca_key = read("ca.key") if exists(directory / "ca.key") else None
    return Secrets(read("ca.pem"), read("node.pem"), read("node.key"), cluster_key, ca_key)


def load_peers(directory: Path) -> KnownPeers:
    path = directory / PEERS_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=KnownPeers)
    except FileNotFoundError:
        return KnownPeers([])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(
            f"{path} is damaged ({error}): restore it from another node's directory of the same cluster"
        ) from None


def next_boot(directory: Path) -> int:
    """Increment the directory's boot number, durably, and return it."""
    path = directory / BOOT_FILE
    try:
        last = int(path.read_text())
    except FileNotFoundError:
        last = 0
    except ValueError:
        raise Corrupt(
            f"{path} does not contain a number: write one that is larger than the `boot` that "
            "other nodes know of this node"
        ) from None
    try:
        replace_file(str(path), str(last + 1).encode())
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        _free_reserve(directory / RESERVE_PATH)
        replace_file(str(path), str(last + 1).encode())
    return last + 1


def _free_reserve(reserve: Path) -> None:
    """Free some of the space that the log reserves for a full disk.

    The cluster may need the node that starts here before any file can be deleted.
    """
    with contextlib.suppress(OSError):  # without a reserve, the write that needs the space reports the error
        os.truncate(reserve, max(0, reserve.stat().st_size - LEAST_BYTES))


class DirectoryLock:
    """At most one process runs on a directory. The lock ends with the process, however it ends."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: IO[str] | None = None

    def take(self) -> None:
        """Take the lock. Raises Conflict, which names the process that holds it, or says that the
        node runs elsewhere; and PermissionDenied."""
        check_owner(self._directory)
        path = self._directory / PID_FILE
        file = open(path, "a+", encoding="ascii")  # noqa: SIM115 - held open for as long as the node runs
        try:
            self._lock(file)
            with naming(path):
                file.truncate(0)
                file.write(f"{os.getpid()}\n")
                file.flush()
        except BaseException:
            file.close()
            raise
        self._file = file

    def _lock(self, file: IO[str]) -> None:
        end_s = time.monotonic() + LOCK_WAIT_S
        while True:
            try:
                with naming(self._directory / PID_FILE):
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            except BlockingIOError:
                holder = find_holder(self._directory)
            if holder is not None and holder.pid is not None:
                raise Conflict(
                    f"process {holder.pid} is already running this node: stop it first ({self._directory / PID_FILE})"
                )
            if time.monotonic() >= end_s:
                raise Conflict(f"the node of {self._directory} is already running, {ELSEWHERE}: stop it there first")
            time.sleep(LOCK_RETRY_S)  # `find_holder` holds it for microseconds

    def release(self, *, for_good: bool = True) -> None:
        """Unless it is `for_good`, the node counts as one that has died, and is restarted."""
        if self._file is not None:
            if for_good:
                self._file.truncate(0)
            self._file.close()
            self._file = None


def running_pid(directory: Path) -> int | None:
    """The process that provably runs the node of this directory; None if there is none."""
    holder = find_holder(directory)
    return holder.pid if holder is not None else None
