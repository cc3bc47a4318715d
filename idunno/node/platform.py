# Everything that a node gets from outside: disks, threads, clocks, random
# numbers, processes, secrets.
#
# Rule 1: a node does I/O only through its Platform and its event loop. `real_platform` is
#         the only place where the real parts are made. A simulated world makes its own.
from __future__ import annotations

import os
import random
import secrets
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from secrets import token_bytes
from ssl import SSLContext

import msgspec

from idunno.base.disk import Disk
from idunno.base.garbage import lasting
from idunno.base.open_files import shortage
from idunno.coordinator.api import Succession
from idunno.features.doctor.core.findings import Facts
from idunno.features.gpus.core.settings import Discovered
from idunno.features.gpus.service.discovery import discover
from idunno.features.locations.service.transfers import TransferProcess
from idunno.features.streams.service.processes import Processes, RealProcesses
from idunno.features.tracing.core.collectors import Export, export_of
from idunno.grep.log_tail import LogTail
from idunno.grep.process import Spawn, spawn_child
from idunno.grep.ripgrep import CountLines, count_lines
from idunno.ipc.packets import Pair, pair
from idunno.ipc.spawn import Spawn as SpawnGateway
from idunno.ipc.spawn import spawn_gateway
from idunno.ipc.start_slots import StartSlots, WaitForIdle, no_wait
from idunno.jobs.store import External
from idunno.models.hosted.devices import Gpu
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.identity import Identity, KnownPeers, Secrets, load_peers, load_secrets, next_boot
from idunno.node.members.recovered_cluster import load_succession
from idunno.node.services.user_code import node_sandboxes
from idunno.node.system.bind_host import bind_host
from idunno.node.system.cores import usable_cores
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.node.system.idle_cores import IdleCores
from idunno.node.system.load import Load
from idunno.node.system.memory import Memory
from idunno.node.system.sync_latency import SyncLatency
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sdfs.core.block_id import Offload
from idunno.wire.certificates import client_context, server_context
from idunno.worker.child.factory import ChildFactory
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import RunnerFactory

DATA_THREADS = 4
"""Threads for blocks, hashing and everything else except the log. Two cores can hash while two
writes wait for the disk."""


class Platform(msgspec.Struct, frozen=True, kw_only=True):
    """The environment of one run of a node."""

    identity: Identity
    boot: int
    """The boot number of this start. It was incremented durably before the platform was made."""
    boot_salt: bytes
    """16 random bytes that are new at each start, for sealing datagrams."""
    secrets: Secrets
    remembered: KnownPeers
    log_disk: Disk
    """The same directory as `disk`, only for the log, so that its sync never waits for blocks."""
    disk: Disk
    offload: Offload
    """Runs work that would block the loop."""
    now_ms: Callable[[], int]
    """The wall clock."""
    steady_ms: Callable[[], int] | None = None
    """A monotonic clock that keeps running while the machine sleeps. None: the loop's."""
    rng: random.Random
    spawn_runner: RunnerFactory
    wait_for_idle: WaitForIdle = no_wait
    """Precedes the start of a process that nobody needs yet."""
    sandboxes: Sandboxes | None = None
    """None: this node runs no user code."""
    spawn_search: Spawn
    count_lines: CountLines | None = None
    examine: Callable[[], Facts] | None = None
    """Measures this machine, and blocks meanwhile. None: `doctor` is not served."""
    certificate_days: Callable[[], float] | None = None
    """Reads the days until `http_certificate` expires. None: the node uses its own, which lasts."""
    trace_export: Export | None = None
    """The URL to which traces are sent; "": none."""
    log_tail: LogTail | None = None
    """None: the log of this node is not copied to others."""
    spawn_gateway: SpawnGateway | None = None
    """None: this node has no gateway, and serves no predictions."""
    stream_processes: Processes | None = None
    """None: this node ignores streams."""
    external: External | None = None
    """Reaches S3 and shared folders. None: datasets can only be in the store."""
    packet_pair: Pair = pair
    """Makes the connection to a gateway."""
    passes_sockets: bool = False
    """Whether the node can hand a TCP connection to its gateway. A simulated one cannot."""
    bind_host: Callable[[str], str] = str
    """Looks up the address to bind for the host of `listen`, and blocks meanwhile."""
    channels: ProcessChannels = msgspec.field(default_factory=ProcessChannels)
    """Of the processes that `spawn_runner` starts."""
    server_tls: SSLContext | None
    """None only in a simulated world, with plain connections. Elsewhere rpc.Server refuses it."""
    client_tls: SSLContext | None
    anonymous_tls: SSLContext | None = None
    """A TLS context without our certificate, to identify an unknown peer. The response must be
    signed. None: never ask."""
    key_path: str = ""
    """Of the node's private key, for the gateway."""
    succeeds: tuple[Succession, ...] = ()
    """The clusters that this one was recovered from."""
    socket_path: str | None
    """The path of the local Unix socket. None: there is no socket."""
    cores: int
    gpus: tuple[Gpu, ...] = ()
    """Those that models may use."""
    discovered: Discovered = Discovered()
    """With the GPUs that they may not use, and why. Both are as at the node's start."""
    discover_gpus: Callable[[], Discovered] = Discovered
    """Looks for them again, and blocks meanwhile."""
    memory_bytes: int = 1 << 62
    """The memory that the processes of this node may use together."""
    available_memory: Callable[[], int] = lambda: 1 << 62
    """The bytes of it that are free now."""
    load: Callable[[], float] = float
    """The share of the machine's cores that was busy since the last call."""
    shortage: Callable[[], str] = str
    """The limit of the system that the process has nearly reached, and what to do; or ""."""
    random_bytes: Callable[[int], bytes] = token_bytes
    """Random bytes for keys, because the numbers of `rng` could be guessed."""
    cpu_s: Callable[[], float] = float
    """The CPU time of the calling thread. It stays 0 in a simulation, which must be repeatable."""
    lasting: Callable[[], AbstractContextManager[None]] = nullcontext
    """A context for creating long-lived objects, which a real process excludes from garbage
    collection."""
    close: Callable[[], None]
    """Ends the threads. Call it after everything else has ended."""


def now_ms() -> int:
    return int(time.time() * 1000)


def steady_ms() -> int:
    # Only Linux has CLOCK_BOOTTIME. On other systems, sleep of the machine looks as if its clock
    # had been set.
    return time.clock_gettime_ns(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) // 1_000_000


def real_platform(directory: Path, config: NodeConfig, identity: Identity, log_tail: LogTail | None = None) -> Platform:
    """The real platform of the node of `directory`. Raises Corrupt for a damaged directory."""
    held = load_secrets(directory)
    boot = next_boot(directory)
    log_offload, offload = ThreadOffload(1, "log"), ThreadOffload(DATA_THREADS, "data")
    memory = Memory()
    channels, sandboxes = ProcessChannels(), node_sandboxes(directory, config, memory)
    gpu_settings = config.gpu_settings()
    discover_gpus = Discovered if gpu_settings is None else partial(discover, gpu_settings, str(directory))
    discovered = discover_gpus()
    certificate, key = str(directory / "node.pem"), str(directory / "node.key")

    def examine() -> Facts:
        from idunno.node.directory import examination  # slow to import, and rarely needed

        return examination.examine(directory, config)

    def certificate_days() -> float:
        from idunno.node.directory import examination

        return examination.certificate_days(Path(config.http_certificate))

    def close() -> None:
        log_offload.close()
        offload.close()

    start_slots = StartSlots(usable_cores())
    return Platform(
        identity=identity,
        boot=boot,
        boot_salt=secrets.token_bytes(16),
        secrets=held,
        remembered=load_peers(directory),
        log_disk=RealDisk(str(directory), log_offload, SyncLatency(time.monotonic)),
        disk=RealDisk(str(directory), offload),
        offload=offload,
        now_ms=now_ms,
        steady_ms=steady_ms,
        rng=random.Random(secrets.randbits(256)),
        spawn_runner=ChildFactory(sandboxes, channels, start_slots),
        wait_for_idle=IdleCores().wait,
        sandboxes=sandboxes,
        spawn_gateway=partial(spawn_gateway, start_slots),
        passes_sockets=True,
        bind_host=bind_host,
        stream_processes=RealProcesses(directory),
        external=TransferProcess(directory),
        channels=channels,
        spawn_search=spawn_child,
        count_lines=count_lines,
        log_tail=log_tail,
        examine=examine,
        certificate_days=certificate_days if config.http_certificate else None,
        trace_export=export_of(os.environ),
        server_tls=server_context(certificate, key, held.ca_pem),
        client_tls=client_context(certificate, key, held.ca_pem),
        anonymous_tls=client_context(None, None, None),
        key_path=key,
        succeeds=load_succession(directory),
        socket_path=str(directory / "node.sock"),
        cores=usable_cores(),
        gpus=discovered.usable,
        discovered=discovered,
        discover_gpus=discover_gpus,
        memory_bytes=memory.usable(),
        available_memory=memory.available,
        load=Load(),
        shortage=shortage,
        cpu_s=time.thread_time,
        lasting=lasting,
        close=close,
    )
