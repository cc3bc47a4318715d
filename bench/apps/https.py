"""HTTPS to a 2 ms app at the cluster's domain, against nginx with TLS before the same node.

    python -m bench apps https [--rounds 9] [--port N]

nginx has a worker for each core, no access log, and keeps its connections to the node open. Both
sides speak TLS 1.3 to 16 connections, and the app is public. It needs wrk and nginx.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

from bench.apps.hosting import APP, BODY, CORES, SETTLE_S, Server
from bench.peers.nginx import nginx
from bench.support.online_load import HttpCluster, in_turn, median
from tests.cluster.harness import is_listening, until
from tests.cluster.web.given_domain import DOMAIN, set_domain

CONNECTIONS = 16
BURST_S = 3
HEADERS = {"Host": f"bench.{DOMAIN}", "Content-Type": "application/json"}


class TlsServer(Server):
    def _wait(self) -> None:
        until(lambda: is_listening(urlsplit(self.url).port or 0), self.url)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--port", type=int, default=27_400)
    args = parser.parse_args()
    https_port, http_port, nginx_port = range(args.port + 2, args.port + 5)
    with tempfile.TemporaryDirectory() as folder, HttpCluster(1, args.port) as cluster:
        Path(folder, "main.py").write_text(APP)
        cluster.command("deploy", "bench", folder, "--web", "main:api", "--route", "/def")
        set_domain(cluster, Path(folder), https_port, http_port)
        cluster.command("config", "bench", "--public")
        with nginx(Path(folder), cluster.address("n1"), nginx_port, CORES, has_tls=True):
            urls = (f"https://127.0.0.1:{port}/def" for port in (https_port, nginx_port))
            sides = [TlsServer(url, cluster.pid("n1"), BODY, HEADERS) for url in urls]
            in_turn(sides, CONNECTIONS, 1, SETTLE_S // 2)
            bursts = in_turn(sides, CONNECTIONS, args.rounds, BURST_S)
    for name, burst in zip(("idunno", "nginx"), map(median, bursts), strict=True):
        print(f"{name}: {burst.per_s:,.0f} a second, median {burst.median_ms:.1f} ms, p99 {burst.p99_ms:.1f} ms")
    print(f"ratio: {statistics.median(a.per_s / b.per_s for a, b in zip(*bursts, strict=True)):.2f} (target: 1.0)")


if __name__ == "__main__":
    main()
