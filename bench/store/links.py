"""Puts on three nodes, one of which has a narrow link or loses large packets.

    python -m bench store links [--rows narrow,broken] [--rates 2,5,20] [--places entry,middle,last]
        [--blocks 3] [--slow-leader] [--sites 6]

narrow: one put, and then four at once, each of so many whole blocks and 1 MB. The slow node has the
rate in Mbit/s in both directions, and is the entry node, the middle or the end of the chain.
Meanwhile one TCP connection between two other machines sends as many bytes over an equal link,
which gives the link's own time. "MB in, out" is what the slow link has carried, which shows the
order of the chain and any block that was sent again. "Given up" counts replicas, members and links
that were taken for failed.

broken: two puts of 5 MB, right after a follower or the leader has begun to lose packets over 1,420
bytes. These are commands, so their times include the start of Python.

Each row has its own cluster in network namespaces (`tests/links/network.py`). They are mostly idle,
so `--sites` of them run at once, and all rows take about 10 minutes. With PYTHONPATH, nodes and
clients are those of another source tree. It needs root, `ip` and /dev/net/tun.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import secrets
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

from bench.store.files import client
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.core.placement import draw
from tests.links.network import LOSES_LARGE_PACKETS, Network, narrow, plain_transfer_s
from tests.needs import lack_for_links

PLACES = ("entry", "middle", "last")
BROKEN_BYTES = 5_000_000
BROKEN_TIMEOUT_S = 90.0


def put_id(middle: NodeId, last: NodeId) -> str:
    """An id whose chain has this order. The margin outweighs a difference in free space."""
    while True:
        put = secrets.token_hex(16)
        if draw(put, middle) > draw(put, last) + 0.5:
            return put


def narrow_rows(mbit_per_s: float, place: str, blocks: int, is_leader: bool) -> list[str]:
    rows, size = [], blocks * BLOCK_BYTES_MAX + 1_000_000
    with Network("a", "b", "c", "sender", "receiver") as network, ThreadPoolExecutor(1) as pool:
        *nodes, sender, receiver = network.machines
        network.form_cluster(*nodes)
        ids = {member["name"]: member["id"] for member in nodes[0].json("members")}
        slow = nodes.pop(0 if is_leader else -1)
        nodes.insert(PLACES.index(place), slow)
        entry, middle, last = nodes
        slow.set_link(narrow(mbit_per_s))
        receiver.set_link(narrow(mbit_per_s))
        with client(entry.directory) as one:
            for count in (1, 4):
                before, stored = network.given_up(), len(slow.blocks())
                slow.incoming.carried_bytes = slow.outgoing.carried_bytes = 0
                own = pool.submit(plain_transfer_s, sender, receiver, count * size)
                puts = [put_id(ids[middle.name], ids[last.name]) for _ in range(count)]
                done = one("puts_at_once", ids=puts, size=size, seconds=30 + 2 * count * size * 8 / (mbit_per_s * 1e6))
                lacking = stored + count * (blocks + 1) - len(slow.blocks())
                notes = [*done["errors"][:1], *([f"the slow node lacks {lacking} blocks"] if lacking else [])]
                given_up = [line for line in network.given_up() if line not in before]
                notes += sorted({f"{line['node']}: {line['text']} {line.get('reason', '')}" for line in given_up})
                rows.append(
                    f"| {mbit_per_s:g} | {place} | {count} | {count * size / 1e6:.0f} | {done['seconds']:.1f} "
                    f"| {own.result():.1f} | {done['seconds'] / own.result():.2f} "
                    f"| {slow.incoming.carried_bytes / 1e6:.0f}, {slow.outgoing.carried_bytes / 1e6:.0f} "
                    f"| {len(given_up)} | {'; '.join(notes)} |"
                )
    return rows


def broken_row(role: str) -> str:
    with Network("leader", "entry", "follower") as network:
        network.form_cluster(*network.machines)
        paths = [network.random_file(name, BROKEN_BYTES) for name in ("first", "next")]
        network[role].set_link(LOSES_LARGE_PACKETS)
        cells = []
        for path in paths:
            done = network["entry"].run("put", path, path.name, "--timeout", BROKEN_TIMEOUT_S, check=False)
            cells.append(f"{done.seconds:.1f}" + (f" (exit status {done.returncode})" if done.returncode else ""))
    return f"| {role} | {' | '.join(cells)} |"


def print_head(*columns: str) -> None:
    print(f"\n| {' | '.join(columns)} |\n|{' --- |' * len(columns)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--rows", default="narrow,broken")
    parser.add_argument("--rates", default="2,5,20")
    parser.add_argument("--places", default=",".join(PLACES))
    parser.add_argument("--blocks", type=int, default=3)
    parser.add_argument("--slow-leader", action="store_true")
    parser.add_argument("--sites", type=int, default=6)
    options = parser.parse_args()
    if lack := lack_for_links():
        sys.exit(f"error: {lack}")
    rows = options.rows.split(",")
    if "broken" in rows:
        print_head("Loses large packets", "First put, s (bound 30)", "Next put, s (bound 3)")
        for role in ("follower", "leader"):
            print(broken_row(role), flush=True)
    if "narrow" in rows:
        times = ("s", "Link's own, s", "Ratio (bound 1.25)")
        print_head("Mbit/s", "Slow node", "Puts", "MB", *times, "MB in, out", "Given up", "Notes")
        cases = itertools.product(map(float, options.rates.split(",")), options.places.split(","))
        # Processes, so that no router waits for another's turn at the interpreter.
        with ProcessPoolExecutor(options.sites, multiprocessing.get_context("fork")) as pool:
            sites = [pool.submit(narrow_rows, *case, options.blocks, options.slow_leader) for case in cases]
            for site in sites:
                print(*site.result(), sep="\n", flush=True)


if __name__ == "__main__":
    main()
