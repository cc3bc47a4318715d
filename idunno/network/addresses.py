"""The IP addresses of this machine, on Linux."""

from __future__ import annotations

import array
import errno
import fcntl
import socket
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
SIOCGIFCONF: Final = 0x8912
IFCONF: Final = struct.Struct("iP")
IFREQ_BYTES: Final = 16 + struct.calcsize("LLHBBB0L")
"""An interface's name, and a union whose largest member is `struct ifmap`."""
ADDRESSES_MAX: Final = 1024


def interfaces() -> dict[IPv4Address | IPv6Address, str]:
    """The name of each address's interface."""
    entries = array.array("B", bytes(ADDRESSES_MAX * IFREQ_BYTES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        request = IFCONF.pack(len(entries), entries.buffer_info()[0])
        length, _ = IFCONF.unpack(fcntl.ioctl(any_socket, SIOCGIFCONF, request))
    found: dict[IPv4Address | IPv6Address, str] = {}
    for offset in range(0, length, IFREQ_BYTES):
        label, address = struct.unpack_from("16s4x4s", entries, offset)
        found[IPv4Address(address)] = label.rstrip(b"\0").decode(errors="replace").partition(":")[0]  # as in eth0:1
    if IPV6_ADDRESSES.exists():
        for digits, *_, name in map(str.split, IPV6_ADDRESSES.read_text(errors="replace").splitlines()):
            found[IPv6Address(int(digits, 16))] = name
    return found


def interface_of(connection: socket.socket) -> str:
    """The interface that has the socket's own address; "" if none has it."""
    return interfaces().get(ip_address(connection.getsockname()[0].partition("%")[0]), "")


def usable_addresses() -> list[str]:
    """Those that other machines could use, each with its interface."""
    return [f"{one} ({name})" for one, name in interfaces().items() if not (one.is_loopback or one.is_link_local)]


def is_foreign(host: str) -> bool:
    """Whether `host` resolves, but to no address of this machine. It blocks to look up a name."""
    try:
        found = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)
    except OSError, UnicodeError:
        return False
    for family, kind, _, _, address in found:
        try:
            with socket.socket(family, kind) as trial:
                trial.bind(address)
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                continue
        return False
    return True
