"""A container's network.

Its default route leads to a second namespace, the *outside*, which has every address and no way
on. A socket stays in the namespace in which it was made, so the relay listens there, and connects
in the machine's network. An app can thus serve at a port that it was also granted.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from idunno.sandbox import namespaces
from idunno.sandbox.containers import netlink

GATEWAY: Final = "169.254.77.1"
"""The container's name server. At granted ports, it stands for the machine's loopback."""
ADDRESS: Final = "169.254.77.2"
PREFIX_BITS: Final = 30
INTERFACE: Final = "eth0"
HOST_NAME: Final = "container"
DNS_PORT: Final = 53
BACKLOG: Final = 1024
_ATTACH_FILTER: Final = 26


class Network:
    """Both namespaces. `path`: that of the container's. Raises OSError."""

    def __init__(self, path: str) -> None:
        self.inside = os.open(path, os.O_RDONLY)
        self.outside = namespaces.within(self.inside, self._make_outside)
        namespaces.within(self.inside, _configure_inside)

    def listeners(self, namespace: int, ports: Sequence[int]) -> list[socket.socket]:
        """A link may share one of these ports, but the app must not."""
        listen = partial(socket.create_server, backlog=BACKLOG, reuse_port=namespace == self.outside)
        return namespaces.within(namespace, lambda: [listen(("0.0.0.0", port)) for port in ports])

    def name_server(self) -> socket.socket:
        server = namespaces.within(self.outside, lambda: socket.socket(type=socket.SOCK_DGRAM))
        server.bind((GATEWAY, DNS_PORT))
        return server

    def outgoing_packets(self) -> socket.socket:
        """A socket that gets a copy of each TCP packet that leaves the container."""
        return namespaces.within(self.outside, lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_TCP))

    def local_packets(self) -> socket.socket:
        """The same for the packets within its localhost."""
        packets = namespaces.within(self.inside, lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_TCP))
        packets.bind(("127.0.0.1", 0))
        return packets

    def _make_outside(self) -> int:
        namespaces.create(namespaces.NETWORK)
        netlink.add_pair(INTERFACE, self.inside)
        _configure(GATEWAY)
        netlink.accept_all_addresses()
        return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def link_address(number: int) -> str:
    """The address of the link with this index, in the outside."""
    return f"169.254.77.{10 + number}"


def filter_packets(packets: socket.socket, program: Sequence[tuple[int, int, int, int]]) -> None:
    """`program`: in classic BPF."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in program))
    packets.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))


def name_files(*, has_ports: bool, linked: Sequence[str] = ()) -> dict[str, str]:
    """The container's files in /etc. Only with granted ports does it learn the machine's names."""
    hosts = [
        "127.0.0.1 localhost",
        f"{ADDRESS} {HOST_NAME}",
        f"{GATEWAY} host.containers.internal host.docker.internal",
        *(f"{link_address(number)} {host}" for number, host in enumerate(linked)),
    ]
    resolver = [f"nameserver {GATEWAY}"]
    if has_ports:
        # A second address, such as ::1 for localhost, would lead some clients past a link.
        taken = {"localhost", *linked} if linked else set()
        hosts += [" ".join(word for word in line.split() if word.lower() not in taken) for line in _lines("/etc/hosts")]
        resolver += [line for line in _lines("/etc/resolv.conf") if line.startswith(("search", "domain", "options"))]
    return {"hosts": "\n".join([*hosts, ""]), "resolv.conf": "\n".join([*resolver, ""])}


def _lines(path: str) -> list[str]:
    return Path(path).read_text(errors="replace").splitlines() if os.path.exists(path) else []


def _configure_inside() -> None:
    _configure(ADDRESS)
    netlink.route_all_to(GATEWAY)
    Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")  # as Docker does


def _configure(address: str) -> None:
    netlink.set_up("lo")
    netlink.set_up(INTERFACE)
    netlink.add_address(INTERFACE, address, PREFIX_BITS)
