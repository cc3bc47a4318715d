"""The matrix of transfers with the real timeouts, over shaped links, beside Caddy.

    python -m bench apps transfers [--only REGEX] [--at-once 12]

The cells are those of tests/containers/transfers. The clients have a network namespace of their
own, and each has a link of 10 Mbit/s that queues up to 60 ms. A slow download takes 60 KB/s for
90 s, and a slow upload sends 5 KB/s for as long. Two pauses take 55 s each. A vanished client's
packets are dropped, and the app must notice within 165 s. A container's link is not shaped.

Caddy stands directly before the same apps' own servers, uvicorn and the container's. All long cells
run at once, beside a few short ones at a time. Those that span a deploy or a stop come last.
It takes about five minutes, and needs root, caddy, tc, nft, uvicorn, and what
`scripts/test --containers` installs.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench.apps.containers import own_engine
from bench.peers.caddy import caddy
from idunno.base.open_files import raise_limit
from tests.cluster.harness import free_ports, is_listening, until
from tests.containers.engine import small_python_image
from tests.containers.transfers.cells import SPANNING, Cell, matrix
from tests.containers.transfers.clients import Scale, Transfer
from tests.containers.transfers.stage import Door, staged, way_to

SCALE = Scale(
    download_bytes=5_400_000,
    upload_bytes=3_000_000,
    slow_upload_bytes=450_000,
    spanning_bytes=4_000_000,
    buffer_bytes=200_000,
    slow_s=90,
    closing_s=4,
    spanning_s=20,
    pause_s=55,
    patience_s=165,
)
LONG_CLIENTS = ("slow", "paused", "vanished")
LONG_START_S = 0.05
"""Between the starts of long cells, each of which first fills its buffers at full speed."""
LINK_BYTES_PER_S, SLOW_LINK_BYTES_PER_S = 1_250_000, 64_000
QUEUE_S = 0.06
CLONE_NEWNET = 0x40000000
DROPPING = """
table ip loss {
    set gone { type ipv4_addr; }
    chain in { type filter hook input priority 0; ip daddr @gone drop; }
    chain out { type filter hook output priority 0; ip saddr @gone drop; }
}
"""


def run(command: str, lines: Sequence[str] = ()) -> None:
    """In the calling thread's network namespace."""
    subprocess.run(command.split(), input="\n".join(lines) + "\n", text=True, check=True)


def enter_new_network() -> None:
    """Only this thread does, with the threads and processes that it starts from now on."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "a network namespace needs root")


def set_up_end(device: str, addresses: Sequence[str], classes: Sequence[str]) -> None:
    """One end of the veth. It carries 127.0.0.0/8, at which the servers listen."""
    Path(f"/proc/sys/net/ipv4/conf/{device}/route_localnet").write_text("1")
    added = [f"address add {address}/16 dev {device}" for address in addresses]
    run("ip -batch -", [*added, f"link set dev {device} gso_max_segs 1 up"])
    run("tc -batch -", [f"qdisc add dev {device} root handle 1: htb", *classes])


class ShapedLinks:
    """An address and a link for each cell's client. The namespace ends with this process."""

    def __init__(self, cells: Sequence[Cell], name: str, subnet: int) -> None:
        self._addresses = {cell: f"10.{subnet}.{1 + at // 250}.{1 + at % 250}" for at, cell in enumerate(cells)}
        self._inside = ThreadPoolExecutor(1, initializer=enter_new_network)
        self._run_inside(f"ip link add name client type veth peer name {name} netns {os.getpid()}")
        set_up_end(name, [f"10.{subnet}.0.1"], self._classes(name, "dst"))
        self._inside.submit(set_up_end, "client", [*self._addresses.values()], self._classes("client", "src")).result()
        self._run_inside(f"ip route add 127.0.0.0/8 via 10.{subnet}.0.1")
        self._run_inside("nft -f -", [DROPPING])

    def socket_for(self, cell: Cell) -> socket.socket:
        sock = self._inside.submit(socket.socket).result()
        sock.bind((self._addresses[cell], 0))
        return sock

    def loss_for(self, cell: Cell) -> Callable[[], AbstractContextManager[None]]:
        return partial(self._losing_packets, cell)

    @contextmanager
    def _losing_packets(self, cell: Cell) -> Iterator[None]:
        self._run_inside(f"nft add element ip loss gone {{ {self._addresses[cell]} }}")
        yield
        self._run_inside(f"nft delete element ip loss gone {{ {self._addresses[cell]} }}")

    def _run_inside(self, command: str, lines: Sequence[str] = ()) -> None:
        self._inside.submit(run, command, lines).result()

    def _classes(self, device: str, client_is: str) -> list[str]:
        lines = []
        for number, (cell, address) in enumerate(self._addresses.items(), start=1):
            is_slow = (cell.client, cell.direction) == ("slow", "download")
            rate, name = SLOW_LINK_BYTES_PER_S if is_slow else LINK_BYTES_PER_S, f"1:{number:x}"
            lines += [
                f"class add dev {device} parent 1: classid {name} htb rate {rate}bps quantum 1514",
                f"qdisc add dev {device} parent {name} bfifo limit {max(15_000, int(rate * QUEUE_S))}",
                f"filter add dev {device} parent 1: prio 1 protocol ip u32 match ip {client_is} {address} flowid {name}",
            ]
        return lines


def has_peer(cell: Cell) -> bool:
    """Whether Caddy has this cell. It stands for both nodes."""
    return cell.deployment in ("app", "box") and cell.path != "link" and cell.client not in SPANNING


@contextmanager
def behind_caddy(folder: Path, project: str, *arguments: str) -> Iterator[Door]:
    """`arguments`: Python's, for a server whose port comes last."""
    port = free_ports(3)
    command = [sys.executable, *arguments, str(port)]
    with ExitStack() as stack:
        log = stack.enter_context(open(folder / f"{project}.log", "wb"))
        server = stack.enter_context(subprocess.Popen(command, cwd=folder / project, stdout=log, stderr=log))
        stack.callback(server.kill)
        until(lambda: is_listening(port), f"the server of {project}")
        stack.enter_context(caddy(folder, f"127.0.0.1:{port}", port + 1))
        stack.enter_context(caddy(folder, f"127.0.0.1:{port}", port + 2, has_tls=True))
        yield Door("127.0.0.1", port + 1, port + 2, folder / "ca.pem")


def faults_of(runs: dict[tuple[str, Cell], Callable[[], str]], at_once: int) -> dict[tuple[str, Cell], str]:
    """The keys have the side and the cell."""
    long = [key for key in runs if key[1].client in LONG_CLIENTS]
    short = [key for key in runs if key not in long]
    with ThreadPoolExecutor(at_once) as few, ThreadPoolExecutor(len(long) + 1) as many:
        futures = {key: few.submit(runs[key]) for key in short}
        for key in sorted(long, key=lambda key: key[1].client != "vanished"):
            futures[key] = many.submit(runs[key])
            time.sleep(LONG_START_S)
    return {key: future.result() for key, future in futures.items()}


def print_faults(faults: dict[tuple[str, Cell], str]) -> None:
    for side in ("idunno", "Caddy"):
        own = {cell: fault for (name, cell), fault in faults.items() if name == side}
        failing = sorted(f"  {cell}: {fault}" for cell, fault in own.items() if fault)
        print(f"{side}: {len(failing)} of {len(own)} cells fail", *failing, sep="\n")
    failing = [cell for (side, cell), fault in faults.items() if side == "idunno" and fault]
    behind = [cell for cell in failing if faults.get(("Caddy", cell._replace(node="own"))) == ""]
    print(f"cells that Caddy delivers and idunno does not: {len(behind)} (target: 0)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="of the cells' names, which are TARGET/DIRECTION/CLIENT/PATH/NODE")
    parser.add_argument("--at-once", type=int, default=12, help="how many short cells run at a time")
    args = parser.parse_args()
    cells = [cell for cell in matrix() if re.search(args.only, str(cell))]
    peers = list({cell._replace(node="own"): None for cell in cells if has_peer(cell)})
    small_python_image()  # its build needs the machine's network
    raise_limit()
    enter_new_network()
    run("ip link set dev lo up")
    links, peer_links = ShapedLinks(cells, "idunno", 77), ShapedLinks(peers, "caddy", 78)
    with (
        own_engine() as engine,
        staged(engine, engine.folder, SCALE, links) as stage,
        behind_caddy(engine.folder, "app", "-m", "uvicorn", "app:app", "--port") as app,
        behind_caddy(engine.folder, "container", "server.py") as box,
    ):
        runs = {("idunno", cell): partial(stage.fault, cell) for cell in cells if cell.client not in SPANNING}
        for cell in peers:
            way = way_to(app if cell.deployment == "app" else box, cell, SCALE, peer_links)
            runs["Caddy", cell] = Transfer(cell, way, SCALE).fault
        faults = faults_of(runs, args.at_once)
        faults |= {("idunno", cell): fault for cell, fault in stage.spanning_faults(cells).items()}
    print_faults(faults)


if __name__ == "__main__":
    main()
