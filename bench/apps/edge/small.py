"""Small requests over HTTP/1.1, plain and at the domain, against another release.

wrk keeps 16 connections, in bursts of a second. Each side has two single nodes, since equal
processes differ by a few percent, and all take turns. Each burst of ours is compared with its
neighbour of the other release. In both ratios, above 1 means that ours is better. The CPU time is
that of the gateway alone, which other work on the machine disturbs less. A round takes 18 s.
"""

from __future__ import annotations

import statistics
from contextlib import ExitStack
from itertools import chain
from pathlib import Path

from bench.apps.edge.node import PORTS, DomainNode
from bench.apps.hosting import Server
from bench.apps.https import CONNECTIONS, TlsServer
from bench.cluster.release import BARE_APP
from bench.support.online_load import BODY, DIGITS, PATH, Target, in_turn, median
from tests.cluster.web.given_domain import DOMAIN

TARGET = 0.97
APP_BODY = b'{"tenure": 5}'


def cases(node: DomainNode) -> dict[str, Target]:
    node.run("deploy", "digits", str(DIGITS))
    node.deploy_app("shop", BARE_APP)
    plain, tls, gateway = f"http://{node.address('n1')}", f"https://127.0.0.1:{node.https_port}", node.gateway()
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {node.key}"}
    return {
        "a prediction, plain": Server(plain + PATH, gateway, BODY),
        "a prediction, TLS": TlsServer(tls + PATH, gateway, BODY, headers | {"Host": DOMAIN}),
        "an app, plain": Server(f"{plain}/web/shop/predict", gateway, APP_BODY),
        "an app, TLS": TlsServer(f"{tls}/predict", gateway, APP_BODY, headers | {"Host": f"shop.{DOMAIN}"}),
    }


def with_spread(ratios: list[float]) -> str:
    low, middle, high = statistics.quantiles(ratios, n=4, method="inclusive")
    return f"{middle:.3f} ({low:.2f} to {high:.2f})"


def compare(targets: list[Target], rounds: int) -> str:
    """The cells of a row. Every second target is the other release's."""
    in_turn(targets, CONNECTIONS, 1)  # warms up
    bursts = in_turn(targets, CONNECTIONS, rounds)
    ours, theirs = list(chain(*bursts[0::2])), list(chain(*bursts[1::2]))
    pairs = list(zip(ours, theirs, strict=True))
    speed = with_spread([here.per_s / there.per_s for here, there in pairs])
    cpu = with_spread([there.cpu_us / here.cpu_us for here, there in pairs])
    here, there = median(ours), median(theirs)
    return f"{here.per_s:,.0f}; {there.per_s:,.0f} | {speed} | {here.cpu_us:.1f}; {there.cpu_us:.1f} | {cpu}"


def measure(checkout: Path, port: int, against: Path, rounds: int) -> None:
    with ExitStack() as stack:
        nodes = [DomainNode(source, port + PORTS * at) for at, source in enumerate([checkout, against] * 2)]
        of_nodes = [cases(stack.enter_context(node)) for node in nodes]
        print(f"Ratios are medians, with their quartiles (target: {TARGET}).\n")
        print("| Case | Per second: ours; the other's | Ratio | The gateway's CPU µs a request | Ratio |")
        print("| --- " * 5 + "|")
        for name in of_nodes[0]:
            print(f"| {name} | {compare([of_node[name] for of_node in of_nodes], rounds)} |", flush=True)
