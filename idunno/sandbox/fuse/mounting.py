"""Makes the mount that a Filesystem serves."""

from __future__ import annotations

import ctypes
import os
import stat
from typing import Final

DEVICE: Final = "/dev/fuse"
DATA_BYTES_MAX: Final = 1 << 20
"""The most that one request reads or writes."""
_NO_SETUID, _NO_DEVICES = 2, 4  # from <linux/mount.h>


def mount(place: str, *, for_others: bool = True) -> int:
    """Mount in the caller's namespaces, and return the device. Each use of `place` blocks until a
    Filesystem serves that. Its process must see the same user ids as the caller. Raises OSError.

    `for_others`: for all users of this user namespace. Otherwise it is for the caller's user, in
    any namespace."""
    device = os.open(DEVICE, os.O_RDWR)
    options = f"fd={device},rootmode={stat.S_IFDIR:o},user_id={os.geteuid()},group_id={os.getegid()}"
    options += f",max_read={DATA_BYTES_MAX},default_permissions" + ",allow_other" * for_others
    flags = ctypes.c_ulong(_NO_SETUID | _NO_DEVICES)
    if ctypes.CDLL(None, use_errno=True).mount(b"idunno", os.fsencode(place), b"fuse", flags, options.encode()) < 0:
        code = ctypes.get_errno()
        os.close(device)
        raise OSError(code, f"mount: {os.strerror(code)}", place)
    return device
