"""Reports the connections and look-ups that a container is refused, since its app may not."""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
from collections.abc import Sequence
from typing import Final

from idunno.ipc import refusals
from idunno.sandbox.containers.network import DNS_PORT

_ATTACH_FILTER: Final = 26
_ONLY_SYN: Final = (
    (0xB1, 0, 0, 0),  # take the length of the IP header
    (0x50, 0, 0, 13),  # load TCP's flags
    (0x45, 0, 1, 0x02),  # if SYN is set,
    (0x06, 0, 0, 64),  # keep the headers,
    (0x06, 0, 0, 0),  # or else nothing
)
_SERVER_FAILURE: Final = b"\x81\x82"  # the flags of a DNS response
_REVERSE_ZONE: Final = b"\x04arpa\0"


class Refusals:
    """Those of one container. `folder`: where the node finds them."""

    def __init__(self, folder: str, ports: Sequence[int]) -> None:
        self._folder, self._ports = folder, ports
        self._reported: set[str] = set()

    def watch_connections(self, packets: socket.socket) -> None:
        """Never returns. The kernel refuses the connections, since nothing listens."""
        code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in _ONLY_SYN))
        packets.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_ONLY_SYN), ctypes.addressof(code)))
        granted = [port for port in self._ports if port != DNS_PORT]
        while True:
            packet = packets.recv(64)
            segment = packet[(packet[0] & 0xF) * 4 :]
            port = int.from_bytes(segment[2:4])
            if port not in self._ports:
                ports = ",".join(map(str, [*granted, port]))
                self._report(f"a connection to port {port}: to allow it, deploy with `--network {ports}`")

    def refuse_look_ups(self, names: socket.socket) -> None:
        """Never returns."""
        while True:
            query, client = names.recvfrom(512)
            if _REVERSE_ZONE not in query:  # servers ask for the name of their own address
                self._report("the look-up of a host name: deploy it with `--network` and the port that it needs")
            names.sendto(query[:2] + _SERVER_FAILURE + query[4:], client)

    def _report(self, what: str) -> None:
        if what in self._reported or len(self._reported) >= refusals.REFUSALS_MAX:
            return
        self._reported.add(what)
        warning = f"the container was refused {what}"
        sys.stderr.write(f"warning: {warning}\n")
        try:
            refusals.append(self._folder, warning)
        except OSError as error:
            sys.stderr.write(f"idunno: that warning is only in this log: {os.strerror(error.errno or 0)}\n")
