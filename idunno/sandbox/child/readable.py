# What every sandboxed process may read: the system's libraries, and the node's Python with its
# packages.
#
# Rule 1: a folder on Python's path that is not a site-packages, such as that of an editable
#         install, may hold anything. Only its packages and modules can be read.
from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final, NamedTuple

import idunno

SYSTEM: Final = (
    *("/usr/lib", "/usr/lib64", "/lib", "/lib64", "/usr/local/lib", "/usr/share", "/nix/store"),
    *("/etc/ld.so.cache", "/etc/localtime", "/etc/timezone", "/etc/mime.types", "/etc/os-release", "/etc/fonts"),
    *("/etc/debian_version", "/etc/ssl/certs", "/etc/ssl/openssl.cnf", "/etc/pki/ca-trust", "/etc/pki/tls/certs"),
    *("/proc/cpuinfo", "/proc/meminfo", "/proc/stat", "/proc/version", "/proc/sys/vm"),
    *("/sys/devices", "/sys/bus/pci", "/sys/fs/cgroup", "/dev/urandom", "/dev/random", "/dev/zero"),
)
OF_CONDA: Final = ("share/zoneinfo", "ssl/cacert.pem")
"""Its Python's own time zones, and CA certificates, which httpx reads even without a network."""
SITES: Final = ("site-packages", "dist-packages")


class NodePython(NamedTuple):
    path: list[str]
    """Where the node finds modules."""
    read: list[str]
    listed: list[str]
    """Folders in which only names can be seen."""


def node_python(library_path: str = "") -> NodePython:
    """`library_path`: LD_LIBRARY_PATH."""
    entries = sys.path if sys.flags.safe_path else sys.path[1:]  # the first is the working directory
    path = list(dict.fromkeys(os.path.abspath(entry) for entry in entries if entry))
    libraries = [*of_interpreter(sys.base_prefix), *of_interpreter(sys.prefix)]
    read = [*SYSTEM, *libraries, os.path.dirname(idunno.__file__), *filter(os.path.isabs, library_path.split(":"))]
    listed = []
    for entry in map(Path, path):
        if entry.name in SITES or not entry.is_dir() or any(entry.is_relative_to(one) for one in libraries):
            read.append(str(entry))
        else:
            listed.append(str(entry))
            read += (str(one) for one in entry.glob("*") if _is_code(one))
    return NodePython(path, list(dict.fromkeys(read)), listed)


def of_interpreter(prefix: str) -> list[str]:
    """What a process needs of a Python's installation."""
    return [os.path.join(prefix, name) for name in ("lib", "lib64", *OF_CONDA)]


def holder_of(secret: str, read: list[str]) -> str:
    """The entry of `read` that contains the folder `secret`; "" if there is none."""
    real = Path(secret).resolve()
    return next((one for one in read if real.is_relative_to(os.path.realpath(one))), "")


def _is_code(path: Path) -> bool:
    return path.suffix in (".py", ".so", ".dist-info", ".egg-info") or os.path.isfile(path / "__init__.py")
