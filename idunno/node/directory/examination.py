# Measures a node's machine for `idunno doctor`. It blocks, so a node runs it in a thread. It also
# works for a stopped node.
#
# Rule: the disk test writes about TEST_BYTES to an unnamed file, so it leaves nothing behind. It
# ends early on a slow disk.
from __future__ import annotations

import os
import resource
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization

from idunno.base.installing.python import python_command
from idunno.base.open_files import shortage
from idunno.base.os_errors import exists, reason
from idunno.base.version import VERSION
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.features.doctor.core.findings import Facts, SandboxTrial, TreeKernel
from idunno.ipc.spawn import child_environment, ending
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.identity import IDENTITY_FILE
from idunno.node.directory.keyless import keyless_findings
from idunno.node.directory.unit_findings import unit_findings
from idunno.sandbox.volumes.layout import FILES, SUBORDINATE, VOLUMES

TEST_BYTES: Final = 8 * 1024 * 1024
PIECE_BYTES: Final = 2 * 1024 * 1024
SYNCS: Final = 9
PART_S: Final = 1.0
"""The time limit of each half of the disk test."""
CHILD_S: Final = 5.0
"""The time limit for loading the tree kernel and, meanwhile, trying the sandbox and FUSE. A node
has 10 s for all its tests."""
PYTHON: Final = (sys.executable, "-P", "-m")


def examine(directory: Path, config: NodeConfig) -> Facts:
    from idunno.sandbox.child.confine import forbids_moves, why_any_port, why_not  # it needs ctypes
    from idunno.sandbox.secondary import probe

    space = os.statvfs(directory)
    facts = Facts(
        node=config.name,
        software=VERSION,
        machine_version=STATE_MACHINE_VERSION,
        free_bytes=space.f_bavail * space.f_frsize,
        total_bytes=space.f_blocks * space.f_frsize,
        reserve_bytes=config.disk_reserve_bytes,
        files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        shortage=shortage(),
        key_faults=list(_key_faults(directory)),
        sandbox_forbids_moves=config.sandbox and forbids_moves(),
        access=keyless_findings(config),
        service=unit_findings(directory, config.name, config.stop_s),
        is_noexec=bool(space.f_flag & os.ST_NOEXEC),
        has_volumes=any(not exists(one.with_name(SUBORDINATE)) for one in directory.glob(f"{VOLUMES}/*/{FILES}")),
    )
    with ThreadPoolExecutor(2) as pool:
        kernel = pool.submit(_tree_kernel)
        mount = pool.submit(probe.why_not, str(directory), in_container=False, timeout_s=CHILD_S)
        if config.sandbox and not why_not():
            facts.sandbox_trial = _try_sandbox(directory)
            facts.sandbox_lacks_ports = config.model_network == "granted" and bool(why_any_port())
        facts.tree_kernel, facts.why_no_mount = kernel.result(), mount.result()
    try:
        facts.sync_ms, facts.write_mb_per_s = _test_disk(directory, is_full=facts.free_bytes < 16 * TEST_BYTES)
    except OSError as error:
        facts.disk_error = reason(error)
    if config.http_certificate:
        try:
            facts.http_certificate_days = certificate_days(Path(config.http_certificate), Path(config.http_key))
        except ValueError as error:
            facts.key_faults.append((str(error), "correct `http_certificate` and `http_key` in node.toml"))
    return facts


def certificate_days(path: Path, key: Path | None = None) -> float:
    """The days until this certificate expires. Raises ValueError."""
    return (_certificate_of(path, key).not_valid_after_utc.timestamp() - time.time()) / 86_400


def _test_disk(directory: Path, *, is_full: bool) -> tuple[float, float]:
    """The milliseconds of a small synced write, and the MB/s of large ones. Raises OSError."""
    if is_full:
        raise OSError("the disk is too full for the test")
    with tempfile.TemporaryFile(dir=directory) as file:

        def seconds(piece: bytes, times: int) -> float:
            taken: list[float] = []
            while len(taken) < times and sum(taken) < PART_S:
                began_s = time.perf_counter()
                file.write(piece)
                file.flush()
                os.fdatasync(file.fileno())
                taken.append(time.perf_counter() - began_s)
            return statistics.median(taken)

        sync_s = seconds(os.urandom(4096), SYNCS)
        return sync_s * 1000, PIECE_BYTES / 1e6 / seconds(os.urandom(PIECE_BYTES), TEST_BYTES // PIECE_BYTES)


def _run(module: str, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Raises OSError, TimeoutExpired."""
    return subprocess.run(
        [*PYTHON, module, *arguments],
        env=child_environment(os.environ),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=CHILD_S,
    )


def _try_sandbox(directory: Path) -> SandboxTrial:
    """A kernel may have Landlock and still deny what its rules allow, on some file systems."""
    try:
        done = _run("idunno.sandbox.child.trial", os.path.realpath(directory / IDENTITY_FILE))
    except subprocess.TimeoutExpired:
        return SandboxTrial(f"its process did not finish in {CHILD_S:g} s", has_run=False)
    except OSError as error:
        return SandboxTrial(reason(error), has_run=False)
    if done.returncode == 0:
        return SandboxTrial()
    last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    return SandboxTrial(last_line or f"a process in it ends with {ending(done.returncode)}")


def _tree_kernel() -> TreeKernel:
    """Another process loads it, because a damaged library would crash the node."""
    try:
        done = _run("idunno.runtimes.trees.library")
        if done.returncode == 0:
            return msgspec.json.decode(done.stdout, type=TreeKernel)
        why = f"loading it ends with {ending(done.returncode)}"
    except subprocess.TimeoutExpired:
        return TreeKernel(why_missing=f"it did not load in {CHILD_S:g} s", next="run `idunno doctor` again")
    except OSError as error:
        return TreeKernel(why_missing=f"it was not checked: {reason(error)}", next="run `idunno doctor` again")
    command = python_command("-P", "-m", "idunno.runtimes.trees.build")
    return TreeKernel(why_missing=why, next=f"build it again with `{command}`, then restart the node")


def _key_faults(directory: Path) -> Iterator[tuple[str, str]]:
    restore = "restore the file, or `idunno remove` the node and join it again with an empty directory"
    try:
        own = _certificate_of(directory / "node.pem", directory / "node.key")
        authority = _certificate_of(directory / "ca.pem", None)
    except ValueError as error:
        yield str(error), restore
    else:
        try:
            own.verify_directly_issued_by(authority)
        except ValueError, TypeError, InvalidSignature:
            yield f"{directory / 'node.pem'} was not signed by the CA of ca.pem", restore
    keys = [directory / name for name in ("node.key", "cluster.key", "ca.key", "secrets.key")]
    if open_keys := [str(key) for key in keys if exists(key) and key.stat().st_mode & 0o077]:
        yield "its keys are not private to their owner", f"run `chmod 600 {shlex.join(open_keys)}`"


def _certificate_of(path: Path, key: Path | None) -> x509.Certificate:
    """Raises ValueError, which names the file, also if `key` is not the certificate's."""
    reading = path
    try:
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        if key is None:
            return certificate
        reading = key
        public = serialization.load_pem_private_key(key.read_bytes(), None).public_key()
    except OSError as error:
        raise ValueError(f"{reading} cannot be read: {reason(error)}") from None
    except ValueError, TypeError:
        raise ValueError(f"{reading} is damaged, or needs a password") from None
    if public != certificate.public_key():
        raise ValueError(f"{key} is not the key of {path}")
    return certificate
