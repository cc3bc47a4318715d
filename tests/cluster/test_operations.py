# One cluster of three nodes, as an operator sees it: doctor, top, traces, the log of a dead node,
# and `up --restart`. The tests run in their order.
import json
import os
import pty
import select
import subprocess
import sys
import termios
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from idunno.node.directory.holder import find_holder
from idunno.node.directory.identity import running_pid
from tests.cluster.harness import DIGITS, Cluster, CommandFailed, free_ports, until

pytestmark = pytest.mark.cluster

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
exported = []


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/v1/traces":
            exported.extend(span for one in body["resourceSpans"] for span in one["scopeSpans"][0]["spans"])
        self.send_response(200)
        self.end_headers()


@pytest.fixture(scope="module")
def cluster():
    with HTTPServer(("127.0.0.1", free_ports(1)), Collector) as collector, pytest.MonkeyPatch.context() as patch:
        patch.setenv("IDUNNO_OTLP", f"http://127.0.0.1:{collector.server_port}")
        threading.Thread(target=collector.serve_forever, args=(0.05,), daemon=True).start()
        with Cluster(3) as made:
            try:
                made.look("deploy", "digits", str(DIGITS / "digits.onnx"), "--workers", "1")
                yield made
            finally:
                made.look("down")
                collector.shutdown()


def ask(cluster, *words, where=None):
    return json.loads(cluster.look(*words, "--json", where=where))


def test_doctor_tests_both_directions_of_each_link(cluster):
    found = {one["check"]: one for one in ask(cluster, "doctor")["findings"]}
    assert "all 6 " in found["links"]["text"]
    assert {found[check]["level"] for check in ("nodes", "clocks", "versions", "certificates")} == {"ok"}
    assert {"disk space", "disk speed", "file limits", "fuse", "tree kernel"} <= set(found)


def test_a_job_and_a_request_are_part_of_their_callers_trace(cluster, monkeypatch):
    monkeypatch.setenv("TRACEPARENT", f"00-{TRACE}-{PARENT}-01")
    job = ask(cluster, "infer", "digits", str(DIGITS / "digits.zip"), "--batch-size", "600")["job"]
    address = cluster.members()[0]["http"].split()[0]
    headers = {"traceparent": os.environ["TRACEPARENT"], "Content-Type": "application/json"}
    body = json.dumps([[0.0] * 64]).encode()
    with urllib.request.urlopen(urllib.request.Request(f"http://{address}/models/digits", body, headers)) as answer:
        request = answer.headers["X-Request-Id"]
    elsewhere = str(cluster.directory / "n3")
    of_job = ask(cluster, "trace", job[:8], where=elsewhere)
    assert (of_job["trace"], of_job["spans"][0]["parent"], of_job["notes"]) == (TRACE, PARENT, [])
    assert {"task 0", "task 1", "task 2", "computing", "storing"} <= {span["name"] for span in of_job["spans"]}
    assert "request to digits" in cluster.look("trace", request, where=elsewhere)
    whole = {span["span"] for span in ask(cluster, "trace", TRACE)["spans"]}
    assert len(whole) == len(of_job["spans"]) + 6
    until(lambda: {span["spanId"] for span in exported} == whole, "the collector to have all spans")
    assert {span["traceId"] for span in exported} == {TRACE}


def test_top_runs_until_q_and_leaves_the_terminal_as_it_was(cluster):
    ours, theirs = pty.openpty()
    before, seen = termios.tcgetattr(theirs), bytearray()

    def shows(text):
        while select.select([ours], [], [], 0)[0]:
            seen.extend(os.read(ours, 65536))
        return text in seen

    environment = {**cluster.environment(), "TERM": "xterm", "COLUMNS": "100", "LINES": "30"}
    top = subprocess.Popen([sys.executable, "-m", "idunno", "top"], stdin=theirs, stdout=theirs, env=environment)
    try:
        until(lambda: shows(b"digits v1"), "the first screen")
        os.write(ours, b"q")
        until(lambda: shows(b"\x1b[?1049l"), "the terminal's own screen")
        assert top.wait(30) == 0
        assert termios.tcgetattr(theirs) == before
    finally:
        top.kill()
        os.close(ours)
        os.close(theirs)


def test_the_last_lines_of_a_killed_node_are_found(cluster):
    with pytest.raises(CommandFailed, match="no node has searched"):
        cluster.look("grep", "x", "--files", "last-words", where=str(cluster.directory / "n2"))  # n2 logs that
    copies = "n?/log-copies/*.n2.jsonl"
    until(lambda: sum("last-words" in path.read_text() for path in cluster.directory.glob(copies)) == 2, "two copies")
    cluster.kill("n2")
    found = ask(cluster, "grep", "last-words", "--by-time")
    assert [(one["node"], one["gone"]) for one in found["matches"]] == [("n2", True)]
    assert found["unreachable"] == list(found["gone"]) == ["n2"]
    problems = [one for one in ask(cluster, "doctor")["findings"] if one["check"] == "nodes"]
    assert [(one["node"], one["text"][:11]) for one in problems] == [("n2", "it has died")]


def test_with_restart_a_killed_node_comes_back_and_down_stops_all(cluster):
    assert cluster.json("up", "--restart")["started"] == 1
    killed = cluster.pid("n1")
    cluster.kill("n1")
    until(lambda: running_pid(cluster.directory / "n1") not in (None, killed), "n1 to run again")
    cluster.look("down")
    assert cluster.living() == []
    assert find_holder(cluster.directory, "restarter.pid") is None
    answer = ask(cluster, "doctor")
    assert not answer["healthy"]
    assert {one["check"] for one in answer["findings"]} >= {"cluster", "nodes", "ports", "disk speed", "certificates"}
