# Chooses the ports at which the nodes of `idunno up` serve HTTP and other protocols.
#
# Rule 1: a node's HTTP port is chosen once and stored in its node.toml, so that a restart gives it
#         the same one. It takes another only while some other program holds that port.
# Rule 2: a port that the user names for a protocol goes before one that `up` has chosen.
from __future__ import annotations

import re
import socket
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.installing.python import extra_command
from idunno.node.directory.config import HttpAddress, NodeConfig, http_addresses, parse_address
from idunno.node.system.bind_host import bind_host
from idunno.plugins.protocols.registry import GRPC, has_grpc

HOST: Final = "127.0.0.1"
FIRST_PORT: Final = 8000

Served = list[list[HttpAddress]]
"""The addresses that `--serve` gives to each node."""


def parse_served(options: Sequence[str], nodes: int) -> Served:
    """Parse the values of `--serve`: PROTOCOL@[HOST:]PORT[-LAST]. Raises InvalidArgument."""
    served: Served = [[] for _ in range(nodes)]
    for text in dict.fromkeys(options):
        match = re.fullmatch(r"([^@,\s]+)@(?:([^@,\s]+):)?([0-9]{1,5})(?:-([0-9]{1,5}))?( [^,]*)?", text)
        if match is None:
            raise InvalidArgument(f"--serve {text[:80]!r}: write PROTOCOL@PORT, for example grpc@8500")
        ports = range(int(match[3]), int(match[4] or match[3]) + 1)
        if not 1 <= len(ports) <= nodes:
            raise InvalidArgument(f"--serve {text}: a range has one port for each node, so 1 to {nodes} ports")
        if match[1] == GRPC and not has_grpc():
            raise InvalidArgument(f"--serve {text} needs an extra: run `{extra_command('grpc')}`")
        for addresses, port in zip(served, ports, strict=False):
            if port in ports_of(served):
                raise InvalidArgument(f"--serve names port {port} twice: give each address its own port")
            addresses += http_addresses(f"{match[1]}@{match[2] or HOST}:{port}{match[5] or ''}")
    return served


def ports_of(addresses: Served) -> set[int]:
    return {one.port for of_node in addresses for one in of_node}


def free_addresses(taken: Collection[int]) -> Iterator[HttpAddress]:
    """Addresses for idunno's own API, at the ports from FIRST_PORT on that are free now."""
    for port in range(FIRST_PORT, 65536):
        if port not in taken and not bind_problem(HOST, port):
            yield HttpAddress(HOST, port, or_next=True)
    raise Conflict(f"no port of {HOST} from {FIRST_PORT} on can be used: choose one with --http")


def with_served(configs: Sequence[NodeConfig], served: Served) -> list[NodeConfig]:
    """The settings of the nodes, with these addresses added. They replace those of other protocols
    at the same ports. Raises Conflict."""
    listed = [http_addresses(config.http) for config in configs]
    named, held = ports_of(served), ports_of(listed)
    free, found = free_addresses(named | held), []
    for config, before, wanted in zip(configs, listed, served, strict=True):
        if parse_address(config.listen)[1] in named:
            raise Conflict(f"node {config.name} listens for other nodes at {config.listen}: give --serve another port")
        after = []
        for one in before:
            if one.port not in named or one in wanted:
                after.append(one)
            elif not one.protocol and one.or_next:
                after.append(one._replace(port=next(free).port))
            elif not one.protocol:
                raise Conflict(f"node {config.name} serves idunno's own API at {one}: give --serve another port")
        for one in wanted:
            if one.port not in held and (problem := bind_problem(one.host, one.port)):
                raise Conflict(f"{one} cannot be used: {problem}; stop the program that uses it, or change --serve")
        after += [one for one in wanted if one not in after]
        found.append(config if after == before else replace(config, http=", ".join(map(str, after)) or "off"))
    return found


def bind_problem(host: str, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> str:
    """Why nothing can listen there now; "" if it can."""
    host = bind_host(host)
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind) as probe:
        if kind == socket.SOCK_STREAM:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error.strerror or str(error)
    return ""
