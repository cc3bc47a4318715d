"""Reports the connections and look-ups that a container is refused, since its app may not."""

from __future__ import annotations

import os
import re
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

from idunno.base.sockets.link_local import is_closed
from idunno.ipc import refusals
from idunno.models.hosted import downloads, link_advice
from idunno.models.hosted.link_advice import ANY_PORT, ONLINE, Advice, Caller, for_download, for_ports, is_service_name
from idunno.sandbox.child.name_relay import name_in
from idunno.sandbox.containers.network import DNS_PORT, GATEWAY, filter_packets

_ONLY_SYN: Final = (
    (0xB1, 0, 0, 0),  # take the length of the IP header
    (0x50, 0, 0, 13),  # load TCP's flags
    (0x45, 0, 1, 0x02),  # if SYN is set,
    (0x06, 0, 0, 64),  # keep the headers,
    (0x06, 0, 0, 0),  # or else nothing
)
_ACCEPTED, _REFUSED = 0x12, 0x14  # TCP's flags in the answers to a SYN
SERVED_MAX: Final = 32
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
_PORT_IN_USE: Final = re.compile(rb"(?i)address (already )?in use|EADDRINUSE|port \d+ is (already )?in use|empty port")
_OFFLINE_CALL: Final = re.compile(rb"Cannot reach https://(router|api-inference|\S{1,200}(whoami|inference))")


class Refusals:
    """Those of one container. `folder`: where the node finds them."""

    def __init__(self, folder: str, ports: Sequence[int], variables: Mapping[str, str], caller: Caller) -> None:
        self._folder, self._ports, self._caller = folder, ports, caller
        self._values = "\n".join(variables.values())
        self._reported: set[Advice] = set()
        self._fetched = variables.get(downloads.FETCHED_VARIABLE, "")
        self._is_offline = downloads.OFFLINE_VARIABLE in variables  # also if its build has downloaded them
        self._hub = re.split("[:/]+", variables.get("HF_ENDPOINT", "").lower())[1:2]  # a mirror's host, if any
        self._host, self._host_s = "", 0.0  # of the last look-up
        self._taken_port = 0

    def on_port_taken(self, port: int) -> None:
        """A link now listens at this port of localhost."""
        self._taken_port = port

    def on_look_up(self, host: str) -> None:
        """The relay is about to answer it."""
        self._host, self._host_s = host, time.monotonic()

    def on_unknown_host(self, host: str) -> None:
        """No name server of the machine knows it."""
        if is_service_name(host) and (advice := self._advice_for_name(host, Advice())).text:
            self._warn(advice.after("the container found no address for a host name"))

    def on_output(self, output: bytes) -> None:
        """In offline mode, only this shows a missing file."""
        if (port := self._taken_port) and _PORT_IN_USE.search(output):
            text = (
                f"a link has localhost:{port}, because the container called it before it listened there: "
                f"if the app serves at that port, deploy with `--port {port}`, and call the link by its host name"
            )
            self._warn(Advice(text))
        if self._is_offline and _MISS.search(output):
            self._warn(for_download(has_fetched=bool(self._fetched)).after(downloads.MISSED))
        if self._is_offline and _OFFLINE_CALL.search(output):
            self._warn(ONLINE.after(downloads.OFFLINE_CALL))

    def watch_connections(self, packets: socket.socket, links: Sequence[tuple[str, int]]) -> None:
        """Never returns. The kernel refuses the connections, since nothing listens."""
        filter_packets(packets, _ONLY_SYN)
        granted = [port for port in self._ports if port != DNS_PORT]
        while True:
            packet = packets.recv(64)
            segment = packet[(packet[0] & 0xF) * 4 :]
            address, port = socket.inet_ntoa(packet[16:20]), int.from_bytes(segment[2:4])
            if linked := dict(links).get(address):
                if port != linked:
                    what = f"a connection to port {port} of a link with port {linked}"
                    self._report("", what, Advice("change `--link`"))
            elif address != GATEWAY and is_closed(address):
                self._report("", link_advice.METADATA, link_advice.OWN_KEYS)
            elif port not in self._ports:
                host = self._host if port in _WEB_PORTS and time.monotonic() < self._host_s + LOOK_UP_S else ""
                advice = self._caller.advice("", port, for_ports(*granted, port), in_container=True)
                self._report(host, f"a connection to port {port}", advice)

    def watch_localhost(self, packets: socket.socket, linked: Mapping[int, str]) -> None:
        """An app may be waiting for a server of its own, whose first answer ends the warning.
        `linked`: a link's host name for each port."""
        served: set[int] = set()
        filter_packets(packets, _only_answers(served))
        while len(served) < SERVED_MAX:
            packet = packets.recv(64)
            segment = packet[(packet[0] & 0xF) * 4 :]
            if (port := int.from_bytes(segment[:2])) in served:
                continue
            grant = Advice(f"a server on the machine needs `--network {port}`", subject=f":{port}")
            advice = self._caller.advice("localhost", port, grant, in_container=True)
            if port in linked:
                url = f"http://{linked[port]}:{port}"
                advice = Advice(f"the app or another link has that port too, so its link is at {url}")
            warning = advice.after(f"the container called localhost:{port}, where nothing listened")
            if segment[13] & _ACCEPTED == _ACCEPTED:
                served.add(port)
                filter_packets(packets, _only_answers(served))
                if warning in self._reported:
                    self._store(warning, is_withdrawn=True)
            elif segment[13] == _REFUSED and not any(segment[4:8]):  # else it resets an open connection
                self._warn(warning)
        packets.close()

    def refuse_look_ups(self, names: socket.socket) -> None:
        """Never returns."""
        while True:
            query, client = names.recvfrom(512)
            if _REVERSE_ZONE not in query:  # servers ask for the name of their own address
                host = name_in(query)
                self._report(host, "the look-up of a host name", self._advice_for_name(host, ANY_PORT))
            names.sendto(query[:2] + _SERVER_FAILURE + query[4:], client)

    def _advice_for_name(self, host: str, otherwise: Advice) -> Advice:
        """A look-up has no port, but a variable may."""
        url = re.search(rf"[/@]{re.escape(host)}:([0-9]{{1,5}})", self._values)
        return self._caller.advice(host, int(url[1]) if url else 0, otherwise, in_container=True)

    def _report(self, host: str, what: str, advice: Advice) -> None:
        if host == "checkip.amazonaws.com":  # Streamlit asks it at each start, only to print a link
            return
        if self._fetched and (host in self._fetched.split(",") or downloads.is_telemetry_host(host)):
            return
        if is_closed(host):
            what, advice = link_advice.METADATA, link_advice.OWN_KEYS
        elif downloads.is_download_host(host) or host in self._hub:
            what, advice = "a download", for_download(has_fetched=bool(self._fetched))
        self._warn(advice.after(f"the container was refused {what}"))

    def _warn(self, warning: Advice) -> None:
        if warning in self._reported or len(self._reported) >= refusals.REFUSALS_MAX:
            return
        self._reported.add(warning)
        self._store(warning)
        sys.stderr.write(f"warning: {warning.text}\n")

    def _store(self, warning: Advice, *, is_withdrawn: bool = False) -> None:
        try:
            refusals.append(self._folder, warning, is_withdrawn=is_withdrawn)
        except OSError as error:
            sys.stderr.write(f"idunno: the next warning is only in this log: {os.strerror(error.errno or 0)}\n")


def _only_answers(served: set[int]) -> list[tuple[int, int, int, int]]:
    """A filter for SYN-ACK and RST-ACK from all but these ports, so requests wake nobody."""
    length, flags, _, keep, drop = _ONLY_SYN
    program = [length, (0x48, 0, 0, 0)]  # load the source port
    for port in served:
        program += [(0x15, 0, 1, port), drop]
    return [*program, flags, (0x45, 0, 2, 0x10), (0x45, 0, 1, 0x06), keep, drop]
