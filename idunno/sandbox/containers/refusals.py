"""Reports the connections and look-ups that a container is refused, since its app may not."""

from __future__ import annotations

import ctypes
import os
import re
import socket
import struct
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

from idunno.ipc import refusals
from idunno.models.hosted import downloads
from idunno.sandbox.child.name_relay import name_in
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
_WEB_PORTS: Final = (80, 443)
LOOK_UP_S: Final = 2.0
"""A connection this soon after a look-up is taken to go to its host."""
_MISS: Final = re.compile(
    rb"LocalEntryNotFoundError|outgoing traffic has been disabled|couldn't find (it|them) in the cached files"
    rb"|cannot find the requested files in the local cache|Please use the NLTK Downloader"
)
"""What libraries say about a file that they have not tried to download."""
_OFFLINE_CALL: Final = re.compile(rb"Cannot reach https://(router|api-inference|\S{1,200}(whoami|inference))")


class Refusals:
    """Those of one container. `folder`: where the node finds them."""

    def __init__(self, folder: str, ports: Sequence[int], variables: Mapping[str, str]) -> None:
        self._folder, self._ports = folder, ports
        self._reported: set[str] = set()
        self._fetched = variables.get(downloads.FETCHED_VARIABLE, "")
        self._is_offline = downloads.OFFLINE_VARIABLE in variables  # also if its build has downloaded them
        self._hub = re.split("[:/]+", variables.get("HF_ENDPOINT", "").lower())[1:2]  # a mirror's host, if any
        self._host, self._host_s = "", 0.0  # of the last look-up

    def on_look_up(self, host: str) -> None:
        """The relay is about to answer it."""
        self._host, self._host_s = host, time.monotonic()

    def on_output(self, output: bytes) -> None:
        """In offline mode, only this shows a missing file."""
        if self._is_offline and _MISS.search(output):
            self._warn(f"{downloads.MISSED}: {downloads.download_remedy(has_fetched=bool(self._fetched))}")
        if self._is_offline and _OFFLINE_CALL.search(output):
            self._warn(f"{downloads.OFFLINE_CALL}: {downloads.ONLINE}")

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
                host = self._host if port in _WEB_PORTS and time.monotonic() < self._host_s + LOOK_UP_S else ""
                self._report(host, f"a connection to port {port}: to allow it, deploy with `--network {ports}`")

    def refuse_look_ups(self, names: socket.socket) -> None:
        """Never returns."""
        while True:
            query, client = names.recvfrom(512)
            if _REVERSE_ZONE not in query:  # servers ask for the name of their own address
                self._report(
                    name_in(query), "the look-up of a host name: deploy it with `--network` and the port that it needs"
                )
            names.sendto(query[:2] + _SERVER_FAILURE + query[4:], client)

    def _report(self, host: str, what: str) -> None:
        if self._fetched and (host in self._fetched.split(",") or downloads.is_telemetry_host(host)):
            return
        if downloads.is_download_host(host) or host in self._hub:
            what = f"a download: {downloads.download_remedy(has_fetched=bool(self._fetched))}"
        self._warn(f"the container was refused {what}")

    def _warn(self, warning: str) -> None:
        if warning in self._reported or len(self._reported) >= refusals.REFUSALS_MAX:
            return
        self._reported.add(warning)
        sys.stderr.write(f"warning: {warning}\n")
        try:
            refusals.append(self._folder, warning)
        except OSError as error:
            sys.stderr.write(f"idunno: that warning is only in this log: {os.strerror(error.errno or 0)}\n")
