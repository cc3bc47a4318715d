"""Requests without a pause, which the client of an old release sends too."""

import itertools
import json
import urllib.request
from pathlib import Path

import idunno


def until_stopped(folder, name, send):
    """Call `send` until the folder has a file `stop`. The file `name` counts the calls."""
    for count in itertools.count(1):
        send(count)
        with open(Path(folder, name), "ab") as counter:
            counter.write(b".")
        if Path(folder, "stop").exists():
            return


def by_client(client, folder):
    def send(count):
        assert client.predict("double", [[count, 0]]).outputs == [2 * count]
        assert client.predict("times", [count], params={"factor": 3}).outputs == [3 * count]
        name, content = f"{idunno.__version__}/{count}", str(count).encode() * 5_000
        client.put(content, name)
        client.get(name, back := Path(folder, f"back-{idunno.__version__}"))
        assert back.read_bytes() == content

    until_stopped(folder, idunno.__version__, send)


def by_http(addresses, folder):
    """As through a load balancer that checks `/readyz`, and never sends a request twice."""
    turns = itertools.cycle(addresses)

    def is_ready(address):
        try:
            with urllib.request.urlopen(f"http://{address}/readyz", timeout=5):
                return True
        except OSError:
            return False

    def send(count):
        address = next(filter(is_ready, itertools.islice(turns, 100)))
        with urllib.request.urlopen(f"http://{address}/models/double", f"[{count}, 0]".encode(), 60) as response:
            assert json.load(response)["outputs"] == [2 * count]

    until_stopped(folder, "http", send)
