"""Finds out whether a node can give a process the mount that a secondary needs, by trying it."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.os_errors import reason
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.containers import requirements
from idunno.sandbox.containers.configuration import error_in
from idunno.sandbox.containers.podman import COMMAND_S, Podman, helper_variables
from idunno.sandbox.fuse.mounting import DEVICE
from idunno.sandbox.volumes.layout import CONTAINERS, SANDBOXES, VOLUMES

_ON_A_MACHINE: Final = "run the node directly on a machine"
_ALLOWING: Final = {
    "kernel.apparmor_restrict_unprivileged_userns": ("1", "0"),  # Ubuntu
    "kernel.unprivileged_userns_clone": ("0", "1"),  # Debian
    "user.max_user_namespaces": ("0", "15000"),
}
"""For each setting, the value that restricts user namespaces, and one that allows them."""


def why_not(directory: str, *, in_container: bool, timeout_s: float = COMMAND_S) -> str:
    """Why the node of `directory` cannot mount, with the fix; "" if it can. It blocks."""
    if why := _why_no_device() or _why_apart(directory, CONTAINERS if in_container else SANDBOXES):
        return why
    scratch = Podman(directory).new_scratch() if in_container else ""
    command = helper_command("trial", str(os.getpid()), scratch, package="secondary")
    try:
        done = subprocess.run(
            command, env=helper_variables(), stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s
        )
    except subprocess.TimeoutExpired:
        return f"a trial of FUSE did not finish within {timeout_s:g} s: check the machine's load"
    except OSError as error:
        return f"a trial of FUSE did not start: {reason(error)}"
    if not done.returncode:
        return ""
    if in_container:
        return f"a container does not start on FUSE ({error_in(done.stderr)}): {_fix_for_containers()}"
    return f"a process cannot mount FUSE ({error_in(done.stderr)}): {_fix_for_sandboxes()}"


def _why_no_device() -> str:
    if not sys.platform.startswith("linux"):
        return "its system is not Linux"
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except OSError as error:
        if requirements.is_in_container():
            fix = _ON_A_MACHINE
        elif isinstance(error, PermissionError):
            fix = (
                f"run `sudo chmod 666 {DEVICE}`, which is its usual mode, and remove DevicePolicy from the node's unit"
            )
        else:
            fix = "run `sudo modprobe fuse`, and remove PrivateDevices from the node's unit"
        return f"{DEVICE} cannot be opened ({error.strerror}): {fix}"
    return ""


def _why_apart(directory: str, layers: str) -> str:
    """The mount tells files apart by their inode numbers."""
    folders = [path if os.path.exists(path := f"{directory}/{name}") else directory for name in (VOLUMES, layers)]
    try:
        if os.stat(folders[0]).st_dev == os.stat(folders[1]).st_dev:
            return ""
    except OSError as error:
        return f"its directory cannot be read: {reason(error)}"
    return f"{VOLUMES}/ and {layers}/ in its directory are on different file systems: put both on one"


def _fix_for_sandboxes() -> str:
    if requirements.is_in_container():
        return _ON_A_MACHINE
    if os.geteuid() == 0:
        return "a node that runs as root needs CAP_SYS_ADMIN, and no RestrictNamespaces in its unit"
    for name, (restricting, allowing) in _ALLOWING.items():
        with suppress(OSError):  # most kernels lack some
            if Path("/proc/sys", *name.split(".")).read_text().strip() == restricting:
                return f"allow user namespaces with `sudo sysctl {name}={allowing}`, and keep that in /etc/sysctl.d"
    return "allow the node's user to create user namespaces, and remove RestrictNamespaces from its unit"


def _fix_for_containers() -> str:
    return requirements.why_not() or "its overlay needs Linux 5.13, and the node's directory on ext4, XFS or Btrfs"
