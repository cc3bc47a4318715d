"""Seconds from `idunno deploy` of MiniLM on a new cluster to its first vector.

    python -m bench neural hub [--nodes 1 3 5] [--port N]

The first run fills the hub's cache, and is not counted. pip needs an index on the local network.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from urllib.request import urlopen

SOURCE = "hf:sentence-transformers/all-MiniLM-L6-v2"


def idunno(*words: str) -> None:
    subprocess.run([sys.executable, "-m", "idunno", *words], check=True, capture_output=True)


def measure(nodes: int, port: int) -> list[float]:
    """For the first deploy, and for a second one of the same commit."""
    with tempfile.TemporaryDirectory() as folder:
        idunno("up", "--nodes", str(nodes), "--dir", folder, "--port", str(port), "--http", str(port + 100))
        try:
            seconds = []
            for _ in range(2):
                began = time.monotonic()
                idunno("deploy", "minilm", SOURCE, "--cluster", folder)
                body = json.dumps({"model": "minilm", "input": "a text"}).encode()
                with urlopen(f"http://127.0.0.1:{port + 100}/v1/embeddings", body) as response:
                    assert len(json.load(response)["data"][0]["embedding"]) == 384
                seconds.append(time.monotonic() - began)
            return seconds
        finally:
            idunno("down", "--dir", folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3, 5])
    parser.add_argument("--port", type=int, default=17_600)
    given = parser.parse_args()
    measure(1, given.port)
    for nodes in given.nodes:
        first, again = measure(nodes, given.port)
        print(f"{nodes} nodes: {first:.1f} s, again {again:.1f} s")


if __name__ == "__main__":
    main()
