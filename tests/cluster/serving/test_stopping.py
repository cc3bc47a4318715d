# A node that stops while it has requests of its own, and of another node.
from __future__ import annotations

import http.client
import json
import os
import signal
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster, refuses, until

pytestmark = pytest.mark.cluster

WRITER = """
import time

def stream(query: str):
    for word in query.split():
        time.sleep(0.05)
        yield word
"""


def test_a_stopping_node_finishes_its_streams_and_those_of_other_nodes(tmp_path: Path) -> None:
    (tmp_path / "writer.py").write_text(WRITER)
    with Cluster(2) as cluster, ExitStack() as connections:
        cluster.look("deploy", "writer", str(tmp_path / "writer.py"), "--workers", "1")
        addresses = {member["name"]: member["http"] for member in cluster.members()}
        (holder,) = cluster.json("models")[0]["workers"]
        (other,) = addresses.keys() - {holder}
        streams = []
        for node, words in ((other, 30), (holder, 10)):  # the forwarded one outlasts the node's own
            connection = connections.enter_context(closing(http.client.HTTPConnection(addresses[node], timeout=30)))
            connection.request("POST", "/models/writer", json.dumps("word " * words), {"Accept": "text/event-stream"})
            streams.append((connection.getresponse(), words))
        os.kill(cluster.pid(holder), signal.SIGTERM)
        until(lambda: refuses(addresses[holder]), "the closing of the port")
        for response, words in streams:
            events = response.read().decode()
            assert (response.status, events.count("word"), "error" in events) == (200, words, False), events
        until(lambda: cluster.living() == [other], "the end of the node", timeout_s=10)


def test_durable_requests_are_served_while_the_leader_finishes_a_stream(tmp_path: Path) -> None:
    (tmp_path / "writer.py").write_text(WRITER)
    cluster = Cluster(3)
    cluster.configure(drain_s=60)
    with cluster:
        cluster.look("deploy", "writer", str(tmp_path / "writer.py"), "--workers", "1")
        cluster.look("deploy", "echo", "example:echo")
        addresses = {member["name"]: member["http"] for member in cluster.members()}
        leader = cluster.scheduler()
        own, other = addresses.pop(leader), min(addresses.values())
        with closing(http.client.HTTPConnection(own, timeout=30)) as streaming:
            streaming.request("POST", "/models/writer", json.dumps("word " * 2000), {"Accept": "text/event-stream"})
            with streaming.getresponse(), closing(http.client.HTTPConnection(other, timeout=20)) as durable:
                os.kill(cluster.pid(leader), signal.SIGTERM)
                until(lambda: refuses(own), "the closing of the port")
                durable.request("POST", "/models/echo", json.dumps(["hello"]), {"Idempotency-Key": "once"})
                response = json.load(durable.getresponse())
                assert response.get("outputs") == ["b'hello'"], response
                assert leader in cluster.living()
        until(lambda: leader not in cluster.living(), "the end of the node")
