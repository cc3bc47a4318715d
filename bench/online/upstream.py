"""The latency that idunno adds to a server that the user runs.

    python -m bench online upstream

The server is the tests' mock, in a process of its own. It waits 10 ms before a response or event.
"""

from __future__ import annotations

import http.client
import json
import multiprocessing
import statistics
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from bench.support.job_clusters import cluster_of, run
from tests.support.samples.openai_servers import Server, chunk, event

PAUSE_S, EVENTS, ROUNDS, REQUESTS = 0.01, 5, 5, 20


def respond(exchange) -> None:
    if not exchange.body.get("stream"):
        time.sleep(PAUSE_S)
        return exchange.usual()
    exchange.stream(ends=False)
    for _ in range(EVENTS):
        time.sleep(PAUSE_S)
        part = event(chunk(repr(time.monotonic())))
        exchange.wfile.write(b"%x\r\n%b\r\n" % (len(part), part))
    return exchange.wfile.write(b"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n")


def serve(pipe) -> None:
    server = Server()
    server.respond = respond
    pipe.send(server.server_port)
    threading.Event().wait()


def client(address: str, *, stream: bool) -> list[float]:
    """Seconds for each response, or from the writing of each event to its arrival."""
    connection, times = http.client.HTTPConnection(address, timeout=30), []
    body = json.dumps({"model": "llm", "messages": [{"role": "user", "content": "hi"}], "stream": stream}).encode()
    for _ in range(REQUESTS):
        began = time.monotonic()
        connection.request("POST", "/v1/chat/completions", body)
        with connection.getresponse() as response:
            assert response.status == 200
            for line in response:
                if line.startswith(b"data: {"):
                    times.append(time.monotonic() - float(json.loads(line[6:])["choices"][0]["delta"]["content"]))
        times += [] if stream else [time.monotonic() - began]
    connection.close()
    return times


def latency(port: int) -> None:
    ours, theirs = multiprocessing.Pipe()
    multiprocessing.get_context("fork").Process(target=serve, args=[theirs], daemon=True).start()
    direct, times = f"127.0.0.1:{ours.recv()}", defaultdict(list)
    with cluster_of(1, port) as (cluster, _), ThreadPoolExecutor(16) as pool:
        cluster.deploy("llm", f"openai:http://{direct}/v1")
        ways = {"direct": direct, "idunno": cluster.members()[0].http}
        for _ in range(ROUNDS):
            for stream, clients in ((False, 1), (False, 16), (True, 1), (True, 16)):
                for way, address in ways.items():
                    for one in [pool.submit(client, address, stream=stream) for _ in range(clients)]:
                        times["event" if stream else "response", clients, way] += one.result()
    for (what, clients, way), found in times.items():
        p50, p99 = (1000 * statistics.quantiles(found, n=100)[at] for at in (49, 98))
        print(f"{what:8} {clients:2} clients  {way}: median {p50:.1f} ms, p99 {p99:.1f} ms")


if __name__ == "__main__":
    run(__doc__, [latency])
