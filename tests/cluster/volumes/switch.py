"""Relays between the nodes of a test's cluster, which can cut one node off."""

from __future__ import annotations

import os
import select
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from idunno.node.directory.identity import running_pid
from tests.cluster.harness import Cluster, free_ports

HOST = "127.0.0.1"
SWITCH_HOST = "127.0.0.2"


class Switch:
    """Each node advertises the switch's address, so the links between gateways pass it too."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._cut_off, self._is_closed = cluster, "", False
        self._ports = {name: cluster.port + index for index, name in enumerate(cluster.names())}
        self._listeners: dict[socket.socket, str] = {}
        self._datagrams: dict[str, socket.socket] = {}
        for name in cluster.names():
            port, gateway_port = self._ports[name], free_ports(1)
            for one in (port, gateway_port):
                self._listeners[socket.create_server((SWITCH_HOST, one))] = name
            self._datagrams[name] = socket.socket(type=socket.SOCK_DGRAM)
            self._datagrams[name].bind((SWITCH_HOST, port))
            cluster.configure(name, advertise=f"{SWITCH_HOST}:{port}", gateway_port=gateway_port)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def cut_off(self, name: str) -> None:
        """An empty name heals the network."""
        self._cut_off = name

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        for one in (*self._listeners, *self._datagrams.values()):
            one.close()

    def _serve(self) -> None:
        targets = self._listeners | {one: name for name, one in self._datagrams.items()}
        senders = {port: name for name, port in self._ports.items()}
        while not self._is_closed:
            for ready in select.select(targets, [], [], 0.1)[0]:
                target = targets[ready]
                if ready in self._listeners:
                    threading.Thread(target=self._relay, args=(ready.accept()[0], target), daemon=True).start()
                    continue
                data, (_, port) = ready.recvfrom(65_536)
                if port in senders and self._cut_off not in (senders[port], target):
                    self._datagrams[senders[port]].sendto(data, (HOST, self._ports[target]))

    def _relay(self, inbound: socket.socket, target: str) -> None:
        with suppress(OSError), inbound, socket.create_connection((HOST, inbound.getsockname()[1])) as outbound:
            # The search is slow. On a busy machine, one for each connection would stall all others.
            sender, other = cache(lambda: self._sender_of(inbound)), {inbound: outbound, outbound: inbound}
            for one in other:
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not self._is_closed:
                for ready in select.select(other, [], [], 0.5)[0]:
                    is_cut = (cut_off := self._cut_off) and (cut_off == target or cut_off == sender())
                    if is_cut or not (data := ready.recv(65_536)):
                        return
                    other[ready].sendall(data)

    def _sender_of(self, inbound: socket.socket) -> str:
        """The node whose process or gateway has the other end."""
        ends = [_as_in_proc(*inbound.getpeername()), _as_in_proc(*inbound.getsockname())]
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        links = [f"socket:[{row[9]}]" for row in rows if row[1:3] == ends]
        for name in self._ports:
            for descriptor in _descriptors(running_pid(self._cluster.directory / name)):
                with suppress(OSError):
                    if os.readlink(descriptor) in links:
                        return name
        return "a client"


def _as_in_proc(host: str, port: int) -> str:
    return f"{socket.inet_aton(host)[::-1].hex().upper()}:{port:04X}"


def _descriptors(pid: int | None) -> Iterator[Path]:
    """Those of the process and its descendants."""
    with suppress(OSError):
        yield from Path(f"/proc/{pid}/fd").glob("*")
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                yield from _descriptors(int(child))
