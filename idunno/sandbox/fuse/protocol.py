"""The numbers and layouts of <linux/fuse.h> that we use. They are the same on all machines."""

from __future__ import annotations

import os
from struct import Struct
from typing import Final

MAJOR: Final = 7
MINOR: Final = 33
"""That of Linux 5.11."""
PRUNING_MINOR: Final = 45
"""From Linux 6.18 on, the kernel understands PRUNE."""
ROOT_ID: Final = 1
FOR_EVER_S: Final = 10**9

# Requests. The kernel does without those that are missing here.
LOOKUP, FORGET, GETATTR, SETATTR, READLINK, SYMLINK = 1, 2, 3, 4, 5, 6
MKNOD, MKDIR, UNLINK, RMDIR, RENAME, LINK = 8, 9, 10, 11, 12, 13
OPEN, READ, WRITE, STATFS, RELEASE, FSYNC = 14, 15, 16, 17, 18, 20
SETXATTR, GETXATTR, LISTXATTR, REMOVEXATTR = 21, 22, 23, 24
INIT, OPENDIR, READDIR, RELEASEDIR, FSYNCDIR = 26, 27, 28, 29, 30
CREATE, INTERRUPT, BATCH_FORGET, FALLOCATE, RENAME2, LSEEK = 35, 36, 42, 43, 45, 46

# Notifications.
INVAL_INODE, INVAL_ENTRY, PRUNE = 2, 3, 9

# Features, in INIT.
ASYNC_READ, ATOMIC_O_TRUNC, BIG_WRITES, PARALLEL_DIROPS = 1 << 0, 1 << 3, 1 << 5, 1 << 18
MAX_PAGES, CACHE_SYMLINKS, HANDLE_KILLPRIV_V2 = 1 << 22, 1 << 23, 1 << 28

# What SETATTR changes.
SET_MODE, SET_USER, SET_GROUP, SET_SIZE, SET_ATIME, SET_MTIME = 1, 2, 4, 8, 16, 32
ATIME_NOW, MTIME_NOW, SET_DROPS_SETUID = 1 << 7, 1 << 8, 1 << 11

# Flags of other requests and replies.
OPEN_DROPS_SETUID: Final = 1
WRITE_OF_MAPPING, WRITE_DROPS_SETUID = 1, 4
KEEP_CACHE: Final = 2
ONLY_DATA: Final = 1
EXCHANGE: Final = 2

IN_HEADER: Final = Struct("=4xIQQ16x")  # request, its number, node
CALLER: Final = Struct("=24xIII")  # user, group and thread, in the same header
INIT_IN: Final = Struct("=4xIII")  # minor, bytes to read ahead, features
NUMBER: Final = Struct("=Q")
COUNT: Final = Struct("=I4x")
FORGET_ONE: Final = Struct("=QQ")  # node, look-ups
SETATTR_IN: Final = Struct("=I4xQQ8xqq8xII4xI4xII4x")  # the fields of attributes.Change
MKNOD_IN: Final = Struct("=II8x")  # mode, device
MKDIR_IN: Final = Struct("=I4x")  # mode
RENAME2_IN: Final = Struct("=QI4x")  # new folder, flags
OPEN_IN: Final = Struct("=II")  # the caller's flags, FUSE's flags
CREATE_IN: Final = Struct("=II8x")  # the caller's flags, mode
TRANSFER_IN: Final = Struct("=QQII8xI4x")  # handle, offset, size, FUSE's flags, the caller's flags
FSYNC_IN: Final = Struct("=8xI4x")  # flags
XATTR_IN: Final = Struct("=II")  # size, flags
FALLOCATE_IN: Final = Struct("=8xQQI4x")  # offset, size, mode
LSEEK_IN: Final = Struct("=8xqI4x")  # offset, whence

OUT_HEADER: Final = Struct("=IiQ")  # length, negative error or notification, the request's number
INIT_OUT: Final = Struct("=IIIIHHIIH34x")
OPEN_OUT: Final = Struct("=QI4x")  # handle, flags
INVAL_INODE_OUT: Final = Struct("=Qqq")  # node, offset, size
INVAL_ENTRY_OUT: Final = Struct("=QI4x")  # folder, length of the name
PRUNE_OUT: Final = Struct("=I12x")  # count of nodes
_STATUS: Final = "QQQqqq9I4x"
_ENTRY_OUT: Final = Struct(f"=Q8xQQ8x{_STATUS}")  # node, timeouts of the name and of the status
_ATTR_OUT: Final = Struct(f"=Q8x{_STATUS}")
_MISSING_OUT: Final = Struct("=16xQ104x")
_STATFS_OUT: Final = Struct("=5Q3I28x")
_DIRENT: Final = Struct("=QqII")


def entry(node_id: int, status: os.stat_result, timeout_s: int) -> bytes:
    return _ENTRY_OUT.pack(node_id, timeout_s, timeout_s, *_fields(status))


def missing_entry(timeout_s: int) -> bytes:
    return _MISSING_OUT.pack(timeout_s)


def attributes(status: os.stat_result, timeout_s: int) -> bytes:
    return _ATTR_OUT.pack(timeout_s, *_fields(status))


def listed(name: bytes, inode: int, kind: int, next_offset: int) -> bytes:
    """One name of a folder's listing. `kind`: its d_type."""
    return _DIRENT.pack(inode, next_offset, len(name), kind) + name + bytes(-len(name) % 8)


def disk_usage(disk: os.statvfs_result) -> bytes:
    counts = disk.f_blocks, disk.f_bfree, disk.f_bavail, disk.f_files, disk.f_ffree
    return _STATFS_OUT.pack(*counts, disk.f_bsize, disk.f_namemax, disk.f_frsize)


def _fields(status: os.stat_result) -> tuple[float, ...]:
    """As a tuple, a status has whole seconds."""
    mode, inode, _, links, user, group, size, accessed, modified, changed = status
    return (
        *(inode, size, status.st_blocks, accessed, modified, changed),
        *(status.st_atime_ns % 10**9, status.st_mtime_ns % 10**9, status.st_ctime_ns % 10**9),
        *(mode, links, user, group, status.st_rdev & 0xFFFFFFFF, status.st_blksize),
    )
