# Turns measurements of machines and links into findings.
#
# Rule 1: every finding that is not "ok" says what to do.
# Rule 2: a check that finds nothing gives one line for all machines, with the worst value.
from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from statistics import median_low
from typing import Final, NamedTuple

import msgspec

from idunno.base.disk import Space
from idunno.base.text import some_of
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.features.doctor.api import Finding
from idunno.features.doctor.core.mounts import of_mounts
from idunno.features.doctor.core.versions import of_versions
from idunno.membership.core.clocks import SKEW_TO_TELL_MS

SYNC_SLOW_MS: Final = 50.0
"""Every write waits for a sync on four nodes. A hard disk takes 10 to 20 ms."""
WRITE_SLOW_MB_PER_S: Final = 20.0
FILES_FEW: Final = 4_096
"""Each model takes 3 files, and each connection 1."""
RENEW_STEP: Final = "renew the file that `http_certificate` in node.toml names; the node reloads it automatically"
RENEW_DAYS: Final = 14


class TreeKernel(msgspec.Struct, frozen=True):
    """What idunno/runtimes/trees/library.py prints."""

    variant: str = ""  # the best that the CPU can run; "" if there is no kernel
    why_missing: str = ""
    next: str = ""


class SandboxTrial(msgspec.Struct, frozen=True):
    """The outcome of idunno/sandbox/child/trial.py."""

    error: str = ""
    has_run: bool = True


class Facts(msgspec.Struct, kw_only=True):
    """What was measured on one node's machine. It is sent between nodes."""

    node: str
    software: str = ""
    machine_version: int = 0  # the newest that it supports
    free_bytes: int = 0
    total_bytes: int = 0
    reserve_bytes: int = 0
    sync_ms: float = 0.0
    write_mb_per_s: float = 0.0
    disk_error: str = ""
    files_max: int = 0
    shortage: str = ""
    key_faults: list[tuple[str, str]] = []  # what is wrong, and what to do
    http_certificate_days: float | None = None  # until it expires
    http: dict[str, str] = {}  # why each address gives no response; "" if it gives one
    sandbox_forbids_moves: bool = False
    sandbox_lacks_ports: bool = False  # it works, but this kernel cannot limit its ports
    access: list[Finding] = []
    sandbox_trial: SandboxTrial | None = None  # None: it has no sandbox
    service: list[Finding] = []  # about its systemd unit
    is_noexec: bool = False  # the mount of its directory
    tree_kernel: TreeKernel | None = None  # None: a release without one
    why_no_mount: str | None = None  # of FUSE in a sandbox, with the fix; None: it was not tried
    has_volumes: bool = False  # of apps without a container


class Clock(NamedTuple):
    ahead_ms: float  # relative to the calling node
    doubt_ms: float  # half of the round trip


class Link(NamedTuple):
    """One direction between two nodes."""

    source: str
    target: str
    address: str
    tcp: str  # why it fails; "" if it works
    udp: bool


def of_machines(machines: Sequence[Facts], *, machine_version: int = 0) -> list[Finding]:
    """`machine_version`: the cluster's state machine version; 0 skips that check."""
    if not machines:
        return []
    tested = [one for one in machines if not one.disk_error] or machines

    def each(judge: Callable[[Facts], Iterable[Finding]]) -> list[Finding]:
        return [finding for one in machines for finding in judge(one)]

    speed = (
        f"a sync takes at most {max(one.sync_ms for one in tested):.1f} ms, "
        f"and writes reach at least {min(one.write_mb_per_s for one in tested):.0f} MB/s"
    )
    addresses = sum(len(one.http) for one in machines)
    sandboxed = [one.node for one in machines if one.sandbox_trial is not None]
    return [
        *(each(_http) or (_ok("http", f"{addresses} of {addresses} addresses respond") if addresses else ())),
        *each(lambda one: one.access),
        *each(lambda one: one.service),
        *(each(_space) or _ok("disk space", f"at least {_gb(min(one.free_bytes for one in machines))} are free")),
        *(each(_speed) or _ok("disk speed", speed)),
        *(each(_files) or _ok("file limits", f"a node may open {min(one.files_max for one in machines):,} files")),
        of_versions({one.node: (one.software, one.machine_version) for one in machines}, machine_version),
        *(
            each(_certificates)
            or _ok("certificates", "they match their keys and the cluster's CA, and keys are private")
        ),
        *(each(_sandbox) or (_ok("sandbox", f"a read in it works on {some_of(sandboxed)}") if sandboxed else ())),
        *_mounts(machines),
        *_tree_kernels(machines),
    ]


def _http(one: Facts) -> Iterator[Finding]:
    silent = {address: why for address, why in one.http.items() if why}
    if silent:
        text = f"its gateway does not respond at {some_of(list(silent))}: {next(iter(silent.values()))}"
        step = "check `idunno grep gateway --since 1h`; if that shows nothing, restart the node"
        yield Finding("http", "problem", text, step, one.node)


def _space(one: Facts) -> Iterator[Finding]:
    free = f"{_gb(one.free_bytes)} of {_gb(one.total_bytes)} are free"
    step = "free some space there, or delete files and run `idunno trash empty`; `idunno retain` limits versions"
    floor = max(one.reserve_bytes, one.total_bytes // 20)
    if one.total_bytes < 2 * floor:  # an empty disk would not be enough
        step = f"give it a larger disk, or lower `disk_reserve_bytes` ({_gb(floor)}) in its node.toml"
    if one.free_bytes < floor or Space(one.free_bytes, one.total_bytes).is_cramped:
        yield Finding("disk space", "problem", f"only {free}, so it accepts no blocks", step, one.node)
    elif one.free_bytes < 2 * floor:
        yield Finding("disk space", "warning", f"{free}; below {_gb(floor)} it accepts no blocks", step, one.node)


def _speed(one: Facts) -> Iterator[Finding]:
    step = "check what else uses this disk (`iostat -x 1`), or move the node's directory to a local SSD"
    if one.disk_error:
        text = f"a test file cannot be written: {one.disk_error}"
        yield Finding("disk speed", "problem", text, "check the disk's space and permissions, and `dmesg`", one.node)
    elif one.sync_ms > SYNC_SLOW_MS:
        yield Finding(
            "disk speed", "warning", f"a sync takes {one.sync_ms:.0f} ms, and writes wait for it", step, one.node
        )
    elif one.write_mb_per_s < WRITE_SLOW_MB_PER_S:
        yield Finding("disk speed", "warning", f"it writes only {one.write_mb_per_s:.1f} MB/s", step, one.node)


def _files(one: Facts) -> Iterator[Finding]:
    step = "raise the hard limit (`ulimit -Hn`, or LimitNOFILE= of its unit), then restart the node"
    if one.shortage:
        yield Finding("file limits", "problem", one.shortage.partition(";")[0], step, one.node)
    elif one.files_max < FILES_FEW:
        yield Finding("file limits", "warning", f"it may open only {one.files_max:,} files", step, one.node)


def _sandbox(one: Facts) -> Iterator[Finding]:
    trial = one.sandbox_trial or SandboxTrial()
    if not trial.has_run:
        yield Finding("sandbox", "warning", f"it was not tried: {trial.error}", "run `idunno doctor` again", one.node)
    elif trial.error:
        step = "keep Python, idunno and the node's directory on a local Linux file system; see `idunno docs sandbox`"
        yield Finding("sandbox", "problem", trial.error, step, one.node)
    if one.is_noexec:
        text = "its directory is mounted noexec, so models cannot load compiled packages of their own"
        yield Finding("sandbox", "warning", text, "move the directory, or mount it with `exec`", one.node)
    if one.sandbox_lacks_ports:
        text = "it works, but this system cannot give a model the ports of `--network`: see `idunno docs network`"
        yield Finding("sandbox", "warning", text, "deploy apps that need a network with `--container`", one.node)
    if one.sandbox_forbids_moves:
        text = "on its kernel, models and trainings cannot move files between folders, as saving a SavedModel does"
        yield Finding("sandbox", "warning", text, "if they need to, install Linux 5.19 or later", one.node)


def _mounts(machines: Sequence[Facts]) -> Iterator[Finding]:
    reasons = {one.node: one.why_no_mount for one in machines if one.why_no_mount is not None}
    return of_mounts("a sandbox", reasons, [one.node for one in machines if one.has_volumes and len(machines) > 1])


def _tree_kernels(machines: Sequence[Facts]) -> Iterator[Finding]:
    having = defaultdict[str, list[str]](list)
    for one in machines:
        if one.tree_kernel is None:
            continue  # the check of versions names such nodes
        if one.tree_kernel.variant:
            having[one.tree_kernel.variant].append(one.node)
        else:
            yield Finding("tree kernel", "warning", one.tree_kernel.why_missing, one.tree_kernel.next, one.node)
    if having:
        yield from _ok("tree kernel", "; ".join(f"{name} on {some_of(nodes)}" for name, nodes in having.items()))


def _certificates(one: Facts) -> Iterator[Finding]:
    for text, step in one.key_faults:
        yield Finding("certificates", "problem", text, step, one.node)
    if (days := one.http_certificate_days) is not None and days < RENEW_DAYS:
        level, when = ("problem", "has expired") if days <= 0 else ("warning", f"expires in {days:.0f} days")
        yield Finding("certificates", level, f"its HTTP certificate {when}", RENEW_STEP, one.node)


def of_zones(nodes: Sequence[NodeRecord]) -> list[Finding]:
    """Nothing for a single node, or a cluster without zones."""
    voters = Counter(node.zone for node in nodes if node.voter)
    if len(nodes) < 2 or not voters or not any(node.zone for node in nodes):
        return []
    zone, count = voters.most_common(1)[0]
    if 2 * count < voters.total():
        return [Finding("zones", "ok", "the quorum survives the loss of any one zone")]
    where = f"are in zone {zone}" if zone else "have no zone"
    text = f"{count} of {voters.total()} voters {where}: if they fail together, there is no quorum"
    step = "run nodes evenly in at least three zones (`zone` in node.toml); the voters follow by themselves"
    return [Finding("zones", "warning", text, step)]


def of_clocks(clocks: Mapping[str, Clock]) -> list[Finding]:
    """The median clock is the reference."""
    if len(clocks) < 2:
        return []
    middle = median_low(clocks.values())
    wrong = [
        Finding(
            "clocks",
            "warning",
            f"its clock is {abs(off_ms) / 1000:.1f} s {'ahead of' if off_ms > 0 else 'behind'} the others",
            "enable NTP (`timedatectl set-ntp true`), then check `idunno clock`",
            node,
        )
        for node, clock in clocks.items()
        if abs(off_ms := clock.ahead_ms - middle.ahead_ms) - clock.doubt_ms - middle.doubt_ms > SKEW_TO_TELL_MS
    ]
    return wrong or _ok("clocks", f"they agree within {max(clocks.values())[0] - min(clocks.values())[0]:.0f} ms")


def of_links(links: Sequence[Link]) -> list[Finding]:
    """Links that fail in the same way at one node are one finding."""
    failed = defaultdict[tuple[str, str, str, str], list[str]](list)
    for link in links:
        if link.tcp:
            failed[link.target, link.address, "TCP", link.tcp].append(link.source)
        if not link.udp:
            failed[link.target, link.address, "UDP", "no datagram arrives"].append(link.source)
    found = [
        Finding(
            "links",
            "problem",
            f"{some_of(sources)} cannot reach it at {address} over {protocol}: {why}",
            f"allow {protocol} to port {address.rpartition(':')[2]} in all firewalls between them; "
            "if the address is wrong, set `advertise` in its node.toml",
            target,
        )
        for (target, address, protocol, why), sources in failed.items()
    ]
    if found or not links:
        return found
    return _ok("links", f"all {len(links)} links between responding nodes work, over TCP and UDP")


def _ok(check: str, text: str) -> list[Finding]:
    return [Finding(check, "ok", text)]


def _gb(count: int) -> str:
    return f"{count / 1e9:.1f} GB"
