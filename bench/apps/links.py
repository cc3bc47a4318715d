"""A call through a link, against the same call from the machine.

    python -m bench apps links [--rounds 5] [--calls 500] [--port N]

The same client code runs in a container and on the machine, and sends one request at a time to an
app that does nothing. It needs what `scripts/test --containers` installs.
"""

from __future__ import annotations

import argparse
import runpy
import statistics
from urllib.request import urlopen

from bench.apps.containers import own_engine
from bench.support.online_load import HttpCluster
from tests.containers.engine import python_image, write_files

TARGET_MS = 1
API = """
def app(environ, start_response):
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
"""
CALLER = """
import http.client, http.server, os, statistics, time

def median_ms(address, kind, calls, path="/"):
    connection, times = http.client.HTTPConnection(address), []
    for _ in range(int(calls)):
        began = time.perf_counter()
        connection.request("GET", path)
        assert connection.getresponse().read() == b"ok"
        if kind == "new":
            connection.close()
        times.append(time.perf_counter() - began)
    connection.close()
    return 1000 * statistics.median(times)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        result = median_ms(*self.path[1:].split("/")) if self.path[1:] else 0
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%f" % result)

if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def print_times(node: str, caller_file: str, rounds: int, calls: int) -> None:
    median_ms = runpy.run_path(caller_file)["median_ms"]
    print("| Address | Connection | Through the link, ms | From the machine | More | Target |")
    print("| --- " * 6 + "|")
    for address in ("api:8000", "localhost:8000"):
        for kind in ("kept", "new"):
            linked, direct = [], []
            for _ in range(rounds):
                with urlopen(f"http://{node}/web/caller/{address}/{kind}/{calls}", timeout=60) as response:
                    linked.append(float(response.read()))
                direct.append(median_ms(node, kind, calls, "/web/api/"))
            here, there = statistics.median(linked), statistics.median(direct)
            print(f"| `{address}` | {kind} | {here:.2f} | {there:.2f} | {here - there:.2f} | under {TARGET_MS} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--calls", type=int, default=500, help="in each round")
    parser.add_argument("--port", type=int, default=27_400)
    args = parser.parse_args()
    dockerfile = f"FROM {python_image()}\nCOPY caller.py .\nCMD exec python caller.py\n"
    with own_engine() as engine, HttpCluster(1, args.port) as cluster:
        api = write_files(engine.folder / "api", {"app.py": API, "model.toml": "processes = 1"})
        files = {"caller.py": CALLER, "Dockerfile": dockerfile, "model.toml": "processes = 1"}
        caller = write_files(engine.folder / "caller", files)
        cluster.command("deploy", "api", str(api), "--web", "app:app")
        cluster.command("config", "caller", "--link", "api:8000")
        cluster.command("deploy", "caller", str(caller), "--container", timeout_s=600)
        print_times(cluster.address("n1"), str(caller / "caller.py"), args.rounds, args.calls)


if __name__ == "__main__":
    main()
