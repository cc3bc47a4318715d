"""Recognises the attempts by which libraries learn about the machine. They work without them."""

from __future__ import annotations

import ipaddress
import socket
import sys
from types import FrameType
from typing import Final

from idunno.features.refusals.runner import callers

PROGRAMS: Final = frozenset(
    {
        *("uname", "hostname", "lsb_release", "getconf", "sysctl", "lscpu", "nproc", "which", "stty", "tput"),
        *("ldconfig", "ldd", "fc-list", "git", "nvidia-smi", "nvcc", "rocminfo", "rocm-smi", "hipconfig"),
    }
)
"""Probes if a library starts them. The model's own code may need their output."""
PACKAGES: Final = frozenset({"platform", "uuid", "ctypes", "webbrowser", "cpuinfo", "distro"})
"""No answer depends on a program that these start."""


def is_probing_program(program: str, folder: str) -> bool:
    """Call it during the attempt. `folder`: the model's."""
    for frame in callers.frames():
        package = callers.package_of(frame)
        if callers.is_in(folder, frame):
            return False
        if package in PACKAGES:
            return True
        if package not in sys.stdlib_module_names:
            return program in PROGRAMS
    return False


def is_probing_search(program: str, folder: str) -> bool:
    """Libraries look for many optional programs, and a model may ask whether there is a GPU."""
    caller = next(callers.frames(), None)
    return program in PROGRAMS or caller is None or not callers.is_in(folder, caller)


def is_probing_socket(creator: FrameType) -> bool:
    """Whether the function looks for a free port, for IPv6, or for the machine's own address."""
    return not {"bind", "getsockname", "ioctl"}.isdisjoint(creator.f_code.co_names)


def needs_name_server(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host.lower() not in ("", "localhost", socket.gethostname().lower())
    return False
