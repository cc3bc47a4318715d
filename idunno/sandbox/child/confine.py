# A process sandboxes itself, on Linux, without any privilege.
#
# Rule 1: Landlock restricts files, and seccomp the rest (system_calls.py). A process with ports
#         cannot connect: its node does that for it (host/connect_calls.py).
# Rule 2: all restrictions apply, or `confine` raises. None is silently omitted.
# Rule 3: root keeps its user id, because its Python is often unreadable for other users. It loses
#         all capabilities except reading, which Landlock limits.
from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import stat
import struct
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from idunno.base.open_files import USUAL_MAX
from idunno.sandbox.child import system_calls

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_PR_GET_SECCOMP, _PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS = 21, 22, 38
_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIR, _MAKE_SOCKET = 1, 2, 4, 8, 1 << 9
_MAKE_PIPE, _MAKE_DEVICE, _TRUNCATE, _IOCTL_DEV = 1 << 10, 1 << 6 | 1 << 11, 1 << 14, 1 << 15
_CONNECT_TCP: Final = 2
_SECCOMP: Final = {"x86_64": 317, "aarch64": 277}
_SET_MODE_FILTER, _NEW_LISTENER, _WAIT_KILLABLE = 1, 1 << 3, 1 << 5
_DENIED_RIGHTS: Final = _EXECUTE | _MAKE_DEVICE | _MAKE_SOCKET | _MAKE_PIPE | _IOCTL_DEV
"""Executing, and creating devices, sockets or pipes: the node opens what a process leaves."""
_CAP_DAC_READ_SEARCH: Final = 1 << 2
_NVIDIA_STATE: Final = (
    *("/proc/driver/nvidia", "/proc/driver/nvidia-uvm", "/proc/devices", "/proc/modules"),
    *("/sys/module/nvidia", "/sys/module/nvidia_uvm", "/run/nvidia-persistenced"),
)


def why_not() -> str:
    """Why this system cannot sandbox a process; "" if it can."""
    if not sys.platform.startswith("linux"):
        return "its system is not Linux"
    if (machine := os.uname().machine) not in system_calls.MACHINES or struct.calcsize("P") != 8:
        return f"the sandbox does not support its CPU ({machine}, {8 * struct.calcsize('P')} bits)"
    if ctypes.CDLL(None).prctl(_PR_GET_SECCOMP, 0, 0, 0, 0) < 0:
        return "its kernel has no seccomp"
    if landlock_version() < 1:
        return "its kernel has no Landlock (Linux 5.13 or later, with `landlock` in lsm=)"
    return ""


def why_any_port() -> str:
    """Why this system cannot hold a process to some TCP ports; "" if it can."""
    return why_not() or ("its kernel is older than Linux 6.7" if landlock_version() < 4 else why_unsupervised())


def why_unsupervised() -> str:
    """Why this process, which can sandbox its children, cannot connect for them; "" if it can."""
    from concurrent.futures import ThreadPoolExecutor

    with suppress(FileNotFoundError), open("/proc/sys/kernel/yama/ptrace_scope", encoding="ascii") as file:
        if (scope := int(file.read())) > (1 if os.geteuid() else 2):
            return f"its kernel.yama.ptrace_scope is {scope}"
    try:
        with ThreadPoolExecutor(1) as thread:  # the filter ends with it
            os.close(thread.submit(_listen_to_connects).result())
    except OSError as error:  # a process can have only one, and some container managers take it
        return f"it gets no seccomp listener ({os.strerror(error.errno or 0)})"
    return ""


def forbids_moves() -> bool:
    """Whether a sandboxed process cannot rename or link a file into another folder, even within its
    own. Landlock 1 (Linux 5.13 to 5.18) has no rule that would allow it."""
    return not why_not() and landlock_version() < 2


def hint_for(error: BaseException) -> str:
    """The cause of an error that the sandbox gives a misleading text; else "". TensorFlow raises
    its own exceptions, which have the text but not the errno."""
    if os.strerror(errno.EXDEV) in str(error) and forbids_moves():
        return "before Linux 5.19 the sandbox cannot move files between folders: use shutil.move, or a newer kernel"
    return ""


def confine(
    *,
    read: Iterable[str],
    listed: Iterable[str],
    write: str,
    network: bool,
    volume: str = "",
    ports: Sequence[int] = (),
    listens: bool = False,
    devices: Sequence[str] = (),
    is_nvidia: bool = False,
) -> None:
    """Restrict this process to reading below `read`, listing names below `listed`, and writing
    below `write` and `volume`.
    `listens`: it may listen on a Unix socket there. `devices`: the files of its GPU,
    which `is_nvidia` if it has NVIDIA's own driver. `ports`: it has only TCP, and only through
    `hand_over_connects`. Raises OSError; the process must then end."""
    if len(os.listdir("/proc/self/task")) != 1:
        raise OSError("a process with a second thread cannot be sandboxed")
    _call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    _restrict(
        read,
        listed,
        [write, volume] if volume else [write],
        _DENIED_RIGHTS & ~_MAKE_SOCKET if listens else _DENIED_RIGHTS,
        _gpu_rules(devices, is_nvidia=is_nvidia),
        may_connect=not ports,
    )
    _drop_capabilities()
    machine, truncate = os.uname().machine, landlock_version() >= 3
    program = system_calls.program(
        machine,
        os.getpid(),
        network=network,
        only_tcp=bool(ports),
        listens=listens,
        truncate=truncate,
        drm=bool(devices),
        nvidia=is_nvidia,
    )
    install_filter(program)


def confine_files(folders: Iterable[str]) -> None:
    """Restrict a helper of the node to the files below `folders`. It keeps its capabilities, and
    must have started no thread. Without Landlock, or with one that would forbid moves, it does
    nothing: the helper's own checks come first. Raises OSError."""
    if landlock_version() >= 2:
        _call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        # The standard library imports some modules at their first use.
        library = [path for path in sys.path if path.startswith((sys.base_prefix, sys.base_exec_prefix))]
        _restrict(library, (), folders, _EXECUTE | _MAKE_DEVICE | _IOCTL_DEV, (), may_connect=True)


def install_filter(program: bytes) -> None:
    """Apply a seccomp filter to this thread, and to all that it starts. Raises OSError."""
    code = ctypes.create_string_buffer(program)
    _call("prctl", _PR_SET_SECCOMP, 2, struct.pack("HP", len(code) // 8, ctypes.addressof(code)), 0, 0)


def hand_over_connects(descriptor: int) -> None:
    """Send the node a listener for this process's `connect` calls (host/connect_calls.py). Call it
    after `confine`, and before any user code. Raises OSError; the process must then end."""
    import socket

    listener = _listen_to_connects()
    with socket.socket(fileno=descriptor) as node:
        socket.send_fds(node, [b"%d" % os.getpid()], [listener])
    os.close(listener)


def _listen_to_connects() -> int:
    """Hold the `connect` calls of this thread, and of all that it starts. Returns the listener."""
    machine = os.uname().machine
    code = ctypes.create_string_buffer(system_calls.connect_program(machine))
    program = struct.pack("HP", len(code) // 8, ctypes.addressof(code))
    _call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    return _call("syscall", _SECCOMP[machine], _SET_MODE_FILTER, _NEW_LISTENER | _WAIT_KILLABLE, program)


def landlock_version() -> int:
    return int(ctypes.CDLL(None).syscall(_CREATE_RULESET, None, 0, 1))


def _gpu_rules(devices: Sequence[str], *, is_nvidia: bool) -> list[tuple[str, int]]:
    rules = [(path, _READ_FILE | _WRITE_FILE | _IOCTL_DEV) for path in devices]
    if devices:
        rules.append(("/dev/dri", _READ_DIR))  # libdrm looks for its file among these names
    if is_nvidia:
        rules += ((path, _READ_FILE | _READ_DIR) for path in _NVIDIA_STATE)
        rules.append(("/proc/self/task", _WRITE_FILE | _TRUNCATE))  # CUDA fails unless it can name its threads
    return rules


def _restrict(
    read: Iterable[str],
    listed: Iterable[str],
    write: Iterable[str],
    denied: int,
    more: Iterable[tuple[str, int]],
    *,
    may_connect: bool,
) -> None:
    version = landlock_version()
    all_rights = (1 << (13 if version < 2 else 14 if version < 3 else 15 if version < 5 else 16)) - 1
    handled = struct.pack("Q", all_rights) if may_connect else struct.pack("QQ", all_rights, _CONNECT_TCP)
    ruleset = _call("syscall", _CREATE_RULESET, handled, len(handled), 0)
    rules = [
        *((path, _READ_FILE | _READ_DIR) for path in (*read, "/proc/self")),
        *((path, _READ_DIR) for path in listed),
        *((path, all_rights & ~denied) for path in write),
        (os.devnull, _READ_FILE | _WRITE_FILE),
        *((path, rights & all_rights) for path, rights in more),
    ]
    for path, rights in rules:
        try:
            fd = os.open(path, os.O_PATH | os.O_CLOEXEC)
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            continue  # the process could not have read it anyway
        if not stat.S_ISDIR(os.fstat(fd).st_mode):
            rights &= _READ_FILE | _WRITE_FILE | _IOCTL_DEV
        _call("syscall", _ADD_RULE, ruleset, 1, struct.pack("=Qi", rights, fd), 0)
        _hold(fd)
    _call("syscall", _RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)


def _hold(fd: int) -> None:
    """Keep the path of a rule open for good. A rule belongs to an inode, and 9p and procfs make a
    new one for a path that nobody holds. An O_PATH descriptor grants nothing: it cannot be read,
    and Landlock checks whatever is opened through it.

    It moves above the numbers that the process may use, if the limit has room for it there.
    """
    with suppress(OSError):
        fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, USUAL_MAX)
        os.close(fd)


def _drop_capabilities() -> None:
    header, sets = ctypes.create_string_buffer(struct.pack("Ii", 0x20080522, 0)), ctypes.create_string_buffer(24)
    _call("capget", header, sets)
    kept = struct.unpack_from("I", sets)[0] & _CAP_DAC_READ_SEARCH
    _call("capset", header, struct.pack("6I", kept, kept, 0, 0, 0, 0))


def _call(function: str, *arguments: object) -> int:
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"the process cannot be sandboxed: {function}({arguments[0]}): {os.strerror(code)}")
    return result
