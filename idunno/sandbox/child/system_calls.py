# The seccomp filter of a sandboxed process. It refuses what Landlock cannot restrict: Unix sockets,
# other processes, and file modes.
#
# Rule 1: a system call that is newer than LAST_CALL returns ENOSYS until it has been reviewed.
# Rule 2: a refused call fails without ending the process. Libraries probe many of them.
from __future__ import annotations

import errno
import struct
from typing import Final, TypeAlias

MACHINES: Final = {"x86_64": (0, 0xC000003E), "aarch64": (1, 0xC00000B7)}
"""The column of each architecture in the lists below, and its number in <linux/audit.h>."""
LAST_CALL: Final = 469

# Each call has its name, its number on x86_64, and its number on aarch64 (-1: there is none).
_REFUSED: Final = """io_uring_setup 425 425, io_uring_enter 426 426, io_uring_register 427 427,
ptrace 101 117, process_vm_readv 310 270, process_vm_writev 311 271, process_madvise 440 440, kcmp 312 272,
pidfd_open 434 434, pidfd_getfd 438 438, pidfd_send_signal 424 424, tkill 200 130, ioprio_set 251 30,
migrate_pages 256 238, move_pages 279 239, fork 57 -1, vfork 58 -1, execve 59 221, execveat 322 281,
memfd_secret 447 447, shmget 29 194, shmat 30 196, shmctl 31 195, msgget 68 186, msgsnd 69 189, msgrcv 70 188,
msgctl 71 187, semget 64 190, semop 65 193, semtimedop 220 192, semctl 66 191, mq_open 240 180, mq_unlink 241 181,
chown 92 -1, lchown 94 -1, fchown 93 55, fchownat 260 54, file_setattr 469 469,
inotify_add_watch 254 27, fanotify_init 300 262, add_key 248 217, request_key 249 218, keyctl 250 219, syslog 103 116,
bpf 321 280, perf_event_open 298 241, userfaultfd 323 282, unshare 272 97, setns 308 268, mount 165 40,
umount2 166 39, pivot_root 155 41, chroot 161 51, open_tree 428 428, move_mount 429 429, fsopen 430 430,
mount_setattr 442 442, name_to_handle_at 303 264, open_by_handle_at 304 265"""
_TRUNCATE: Final = "truncate 76 45"
_SOCKET, _CONNECT, _BIND, _LISTEN = "socket 41 198", "connect 42 203", "bind 49 200", "listen 50 201"
_ABSENT: Final = "clone3 435 435, openat2 437 437"
"""Calls with arguments in memory, which a filter cannot read. libc falls back to older calls."""
_UNSUPPORTED: Final = """setxattr 188 5, lsetxattr 189 6, fsetxattr 190 7, setxattrat 463 463, removexattr 197 14,
lremovexattr 198 15, fremovexattr 199 16, removexattrat 466 466, fallocate 285 47"""
"""As on a file system that lacks them. `fallocate` would fill a disk between two checks."""
_IGNORED: Final = "chmod 90 -1, fchmod 91 52, fchmodat 268 53, fchmodat2 452 452"
"""These succeed and do nothing, because `shutil.copy` needs them."""
_ITSELF: Final = "kill 62 129, tgkill 234 131, rt_sigqueueinfo 129 138, rt_tgsigqueueinfo 297 240"
_ITSELF_OR_0: Final = """prlimit64 302 261, sched_setscheduler 144 119, sched_setparam 142 118, sched_setattr 314 274,
sched_setaffinity 203 122"""
_IOCTLS: Final = (0x5401, 0x5413, 0x541B, 0x5421, 0x5450, 0x5451)
"""TCGETS, TIOCGWINSZ, FIONREAD, FIONBIO, FIONCLEX, FIOCLEX."""
_DRM_IOCTLS: Final = ((0xFF00, ord("d") << 8),)
_NVIDIA_IOCTLS: Final = ((0xFF00, ord("F") << 8), (0xFFFFF800, 0), (0xFFFFFFFC, 0x30000000))
"""Families, each as a mask and a value. The last two are of the UVM driver, which uses no type."""
_FCNTLS: Final = (8, 10, 15, 1024, 1026)
"""F_SETOWN, F_SETSIG and F_SETOWN_EX signal; F_SETLEASE and F_NOTIFY stall or watch others."""
_PRCTLS: Final = (1, 4)
"""PR_SET_PDEATHSIG and PR_SET_DUMPABLE would let the process outlive its node, or hide from it."""
_MSG_FASTOPEN: Final = 0x20000000
_TCP_OPTIONS: Final = (30, 31)
"""TCP_FASTOPEN_CONNECT connects in a later call, and TCP_ULP can change the socket's protocol."""

_LOAD, _EQUAL, _AT_LEAST, _AND, _RETURN = 0x20, 0x15, 0x35, 0x54, 0x06
_ALLOW, _KILL, _ERROR = 0x7FFF0000, 0x80000000, 0x50000
_NOTIFY: Final = 0x7FC00000
_DENY: Final = _ERROR | errno.EPERM

Code: TypeAlias = list[tuple[int, int, int, int]]
"""Classic BPF: operation, lines to skip if true, lines to skip if false, constant."""


def program(
    machine: str,
    pid: int,
    *,
    network: bool,
    only_tcp: bool = False,
    listens: bool = False,
    truncate: bool = False,
    drm: bool = False,
    nvidia: bool = False,
) -> bytes:
    """The filter for the process `pid`. With `network` it may open TCP and UDP connections, or
    `only_tcp`. Else, with `listens`, it may listen on Unix sockets. `truncate`: Landlock restricts
    that call, so the filter need not refuse it. `drm`, `nvidia`: it may call these GPU drivers."""
    sockets = _network_rules(only_tcp=only_tcp) if network else _socket_rules(listens=listens, nvidia=nvidia)
    return _assembled(machine, sockets + _rules(pid, _DRM_IOCTLS * drm + _NVIDIA_IOCTLS * nvidia, truncate=truncate))


def container_program(machine: str, *, has_gpu: bool = False) -> bytes:
    """The filter below Podman's own, which allows some calls that namespaces do not separate."""
    rules = [
        # AF_UNIX, AF_INET, AF_INET6 and AF_NETLINK. AF_VSOCK would reach a virtual machine's host.
        (
            f"{_SOCKET}, socketpair 53 199",
            _only(0, (1, 2, 10, 16), otherwise=_ERROR | errno.EAFNOSUPPORT) + _return(_ALLOW),
        ),
        (
            "add_key 248 217, request_key 249 218, keyctl 250 219, io_uring_setup 425 425",
            _return(_ERROR | errno.ENOSYS),
        ),
        ("syslog 103 116", _return(_DENY)),
    ]
    # It could fill the disk between two measurements. Mode 3 frees space, as a JVM does.
    fallocate, unsupported = _allow_if(1, 3, mask=0xFFFFFFFF), _ERROR | errno.EOPNOTSUPP
    if has_gpu:  # NCCL allocates its shared memory this way, with no fallback: lengths below 1 GiB pass
        upper_half = [(_LOAD, 0, 0, 16 + 8 * 3 + 4), (_EQUAL, 1, 0, 0), *_return(unsupported)]
        fallocate += upper_half + _allow_if(3, 0, mask=0xC0000000)
    return _assembled(machine, [*rules, ("fallocate 285 47", fallocate + _return(unsupported))])


def _assembled(machine: str, rules: list[tuple[str, Code]]) -> bytes:
    column, architecture = MACHINES[machine]
    code: Code = [(_LOAD, 0, 0, 4), (_EQUAL, 1, 0, architecture), *_return(_KILL), (_LOAD, 0, 0, 0)]
    code += [(_AT_LEAST, 0, 1, LAST_CALL + 1), *_return(_ERROR | errno.ENOSYS)]  # those of x32 as well
    for calls, body in rules:
        for call in calls.split(","):
            if (number := int(call.split()[1 + column])) >= 0:
                code += [(_EQUAL, 0, len(body), number), *body]
    return b"".join(struct.pack("HBBI", *line) for line in [*code, *_return(_ALLOW)])


def connect_program(machine: str) -> bytes:
    """A second filter, which holds each `connect` until a listener responds. A refusal by the first
    takes precedence."""
    number = int(_CONNECT.split()[1 + MACHINES[machine][0]])
    code = [(_LOAD, 0, 0, 0), (_EQUAL, 0, 1, number), *_return(_NOTIFY), *_return(_ALLOW)]
    return b"".join(struct.pack("HBBI", *line) for line in code)


def _network_rules(*, only_tcp: bool) -> list[tuple[str, Code]]:
    """The address is checked in `connect`. Fast Open, MPTCP and SCTP can connect without that."""
    allow, deny = _return(_ALLOW), _return(_DENY)
    kinds = (1,) if only_tcp else (1, 2)  # SOCK_STREAM, SOCK_DGRAM
    return [
        # AF_INET or AF_INET6, and the default protocol, IPPROTO_TCP or IPPROTO_UDP
        (_SOCKET, _only(0, (2, 10)) + _only(1, kinds, mask=0xF) + _only(2, (0, 6, 17)) + allow),
        (f"{_BIND}, {_LISTEN}" if only_tcp else _LISTEN, deny),
        # Such a pair of Unix sockets can never connect again.
        ("socketpair 53 199", _only(0, (1,)) + _only(1, (1,), mask=0xF) + allow),
        ("sendto 44 206, sendmmsg 307 269", _never(3, (_MSG_FASTOPEN,), mask=_MSG_FASTOPEN)),
        ("sendmsg 46 211", _never(2, (_MSG_FASTOPEN,), mask=_MSG_FASTOPEN)),
        ("setsockopt 54 208", _only(1, (6,), otherwise=_ALLOW) + _never(2, _TCP_OPTIONS)),
    ]


def _socket_rules(*, listens: bool, nvidia: bool) -> list[tuple[str, Code]]:
    allow, deny = _return(_ALLOW), _return(_DENY)
    if nvidia:  # CUDA listens on a SOCK_SEQPACKET, and fails unless the socket of MPS seems absent
        return [
            (_SOCKET, _only(0, (1,)) + _only(1, (1, 5), mask=0xF) + allow),
            (_CONNECT, _return(_ERROR | errno.ENOENT)),
        ]
    if listens:  # AF_UNIX and SOCK_STREAM, since datagrams reach other sockets without `connect`
        return [(_SOCKET, _only(0, (1,)) + _only(1, (1,), mask=0xF) + allow), (_CONNECT, deny)]
    return [(call, deny) for call in (_SOCKET, _CONNECT, _BIND, _LISTEN)]


def _rules(pid: int, ioctl_families: tuple[tuple[int, int], ...], *, truncate: bool) -> list[tuple[str, Code]]:
    allow = _return(_ALLOW)
    of_gpu = [line for mask, value in ioctl_families for line in _allow_if(1, value, mask=mask)]
    empties = 0x203, 0x200  # O_RDONLY | O_TRUNC, which Landlock allows before version 3
    return [
        (_REFUSED, _return(_DENY)),
        (_TRUNCATE, allow if truncate else _return(_DENY)),
        (_ABSENT, _return(_ERROR | errno.ENOSYS)),
        (_UNSUPPORTED, _return(_ERROR | errno.EOPNOTSUPP)),
        (_IGNORED, _return(_ERROR)),
        (_ITSELF, _only(0, (pid,)) + allow),
        (_ITSELF_OR_0, _only(0, (0, pid)) + allow),
        ("setpriority 141 140", _only(0, (0,)) + _only(1, (0, pid)) + allow),  # PRIO_PROCESS
        ("clone 56 220", _only(0, (0x10000,), mask=0x10000) + allow),  # CLONE_THREAD
        # A pair of datagram sockets can send to any such socket by its path.
        ("socketpair 53 199", _only(1, (1, 5), mask=0xF) + allow),
        ("ioctl 16 29", of_gpu + _only(1, _IOCTLS, otherwise=_ERROR | errno.ENOTTY) + allow),
        ("fcntl 72 25", _never(1, _FCNTLS)),
        ("prctl 157 167", _never(0, _PRCTLS)),
        ("open 2 -1", _never(1, empties[1:], mask=empties[0])),
        ("openat 257 56", _never(2, empties[1:], mask=empties[0])),
    ]


def _return(action: int) -> Code:
    return [(_RETURN, 0, 0, action)]


def _only(argument: int, values: tuple[int, ...], *, mask: int = 0xFFFFFFFF, otherwise: int = _DENY) -> Code:
    """Continue after this code if the argument has one of the values."""
    tests = [(_EQUAL, len(values) - at, 0, value) for at, value in enumerate(values)]
    return [(_LOAD, 0, 0, 16 + 8 * argument), (_AND, 0, 0, mask), *tests, *_return(otherwise)]


def _allow_if(argument: int, value: int, *, mask: int) -> Code:
    """Continue after this code if the argument has another value."""
    return [(_LOAD, 0, 0, 16 + 8 * argument), (_AND, 0, 0, mask), (_EQUAL, 0, 1, value), *_return(_ALLOW)]


def _never(argument: int, values: tuple[int, ...], *, mask: int = 0xFFFFFFFF) -> Code:
    return _only(argument, values, mask=mask, otherwise=_ALLOW) + _return(_DENY)
