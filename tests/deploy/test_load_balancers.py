# The examples of docs/integrations/load-balancer.md, with the real programs, while nodes roll.
# All runs in a network namespace of its own.
from __future__ import annotations

import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest

from tests.cluster import forks
from tests.cluster.harness import until
from tests.deploy.balancers import (
    HAPROXY,
    NAME,
    NGINX,
    SHOP_HOST,
    WITHOUT_RETRIES,
    Client,
    Site,
    address_of,
    example,
    make_cluster,
    own_network,
)

SHOP_LINK = f"shop.{NAME}"
WRITER = """
import time

def predict(batch: list[str]):
    return [text.upper() for text in batch]

def stream(query: str):
    for word in query.split():
        time.sleep(0.02)
        yield word
"""
SHOP = """
import asyncio, collections, fastapi
app, orders = fastapi.FastAPI(), collections.Counter()

@app.post("/orders/{name}")
async def insert(name: str, status: int = 200, hang: bool = False):
    orders[name] += 1
    if hang and orders[name] == 1:
        await asyncio.sleep(10)
    return fastapi.Response(status_code=status)

@app.get("/orders/{name}")
async def count(name: str):
    return orders[name]

@app.get("/caller")
async def caller(request: fastapi.Request):
    return request.client.host

@app.get("/node")
async def node(request: fastapi.Request):
    return request.scope["server"][0]
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("balancers")
    (folder / "writer.py").write_text(WRITER)
    (folder / "shop").mkdir()
    (folder / "shop" / "main.py").write_text(SHOP)
    with pytest.MonkeyPatch.context() as patch, own_network(), ExitStack() as stack:
        patch.setattr(forks, "is_enabled", lambda: False)  # their server is in another namespace
        cluster = stack.enter_context(make_cluster())
        cluster.look(*example("sh").split()[1:])
        cluster.look("deploy", "writer", str(folder / "writer.py"), "--workers", "2", "--timeout", "90")
        cluster.look("deploy", "shop", str(folder / "shop"), "--timeout", "90")
        cluster.look("config", "shop", "--host", SHOP_HOST)
        made = Site(cluster, folder)
        stack.enter_context(made.nginx())
        stack.enter_context(made.haproxy(HAPROXY))
        stack.enter_context(made.haproxy(WITHOUT_RETRIES, lambda text: text.replace("retries 3", "retries 0")))
        for port in (NGINX, HAPROXY, WITHOUT_RETRIES):
            until(lambda: made.status("127.0.0.1", port) == 200, f"the balancer at {port}")  # noqa: B023
        yield made


@contextmanager
def load(site, ports, kinds):
    """Clients that must all succeed. Yields a function that waits until each was answered again."""
    answered, failures, ended = Counter(), [], threading.Event()

    def repeat(name, ask):
        while not ended.wait(0.005):
            try:
                ask(f"text{answered[name]}")
            except Exception as error:  # noqa: BLE001 - the test reports it
                failures.append(f"{name}: {error!r}")
                return
            answered[name] += 1

    def with_retries(text):
        assert script["predict"]("writer", [text], site.key) == [text.upper()]

    def progress():
        before = answered.copy()
        until(lambda: failures or all(answered[name] > before[name] + 1 for name in asks), "answers", timeout_s=60)
        assert not failures

    script, asks = {}, {"retry loop": with_retries}
    exec(site.example("python"), script)
    script["session"].trust_env = False
    with ExitStack() as stack:
        stack.enter_context(script["session"])
        for port, kind in ((port, kind) for port in ports for kind in kinds):
            client = stack.enter_context(closing(Client(site.ca_file, "127.0.0.1", port, site.key)))
            asks[f"{kind.__name__} at {port}"] = partial(kind, client)
        for name, ask in asks.items():
            thread = threading.Thread(target=repeat, args=(name, ask))
            thread.start()
            stack.callback(thread.join)
        stack.callback(ended.set)
        progress()
        yield progress
        progress()
    print(dict(answered))  # noqa: T201
    assert not failures


@pytest.mark.parametrize("port", [NGINX, HAPROXY])
@pytest.mark.parametrize("status", [500, 502, 503, 504])
@pytest.mark.parametrize("name", [NAME, SHOP_LINK, SHOP_HOST])
def test_a_post_that_a_web_app_fails_is_not_repeated(site, port, status, name):
    path = f"/orders/{port}-{status}-{name}"
    assert site.ask_shop("127.0.0.1", port, "POST", f"{path}?status={status}", name)[0] == status
    assert site.ask_shop("127.0.0.1", port, "GET", path) == (200, "1")


@pytest.mark.parametrize(
    ("port", "origin"), [(NGINX, f"https://{SHOP_HOST}"), (HAPROXY, f"https://{SHOP_HOST}:{HAPROXY}")]
)
def test_a_host_name_has_only_the_app_and_takes_only_its_own_forms(site, port, origin):
    ask = partial(site.ask_shop, "127.0.0.1", port, name=SHOP_HOST)
    assert ask("GET", "/readyz") == (404, '{"detail":"Not Found"}')
    assert [ask("POST", "/orders/form", Origin=page)[0] for page in (origin, f"https://{NAME}")] == [200, 403]
    assert site.ask_shop("127.0.0.1", port, "POST", "/orders/form", Origin=origin)[0] == 403


def test_only_the_balancer_tells_a_web_app_its_caller(site):
    claim = {"X-Forwarded-For": "192.0.2.1"}
    for port in (NGINX, HAPROXY):
        assert site.ask_shop("127.0.0.1", port, "GET", "/caller", **claim) == (200, '"127.0.0.1"')
    assert site.ask_shop(address_of("n1"), 443, "GET", "/caller", **claim) == (200, '"127.0.0.1"')


@pytest.mark.parametrize("port", [NGINX, HAPROXY])
def test_no_host_header_spares_a_caller_the_key(site, port):
    expected = {NAME: 401, SHOP_LINK: 401, "localhost": 401, "shop.localhost": 404, f"other.{NAME}": 404}
    with closing(Client(site.ca_file, "127.0.0.1", port)) as client:
        assert {host: client.send("GET", "/models", Host=host)[0] for host in expected} == expected


@pytest.mark.parametrize("host", [NAME, SHOP_LINK])
def test_a_post_to_a_web_app_is_not_repeated_when_its_connection_breaks(site, host):
    holder = site.worker_of("shop")
    other = next(name for name in site.cluster.names() if name != holder)
    ports = {f"/orders/cut-{host}-{port}-{number}": port for port in (NGINX, HAPROXY) for number in range(6)}

    def counts():
        return {site.ask_shop(address_of(holder), 443, "GET", path)[1] for path in ports}

    with ThreadPoolExecutor(len(ports)) as pool:  # they are open together, so each node gets some
        posts = [
            (port, pool.submit(site.ask_shop, "127.0.0.1", port, "POST", f"{path}?hang=1", host))
            for path, port in ports.items()
        ]
        until(lambda: counts() == {"1"}, "the orders")
        site.cluster.kill(other)
    assert counts() == {"1"}
    assert {port for port, post in posts if post.result()[0] == 502} == {NGINX, HAPROXY}
    for port in (NGINX, HAPROXY) * 3:  # a node that takes no connection is still passed over
        assert site.ask_shop("127.0.0.1", port, "POST", "/orders/later", host)[0] == 200
    site.cluster.start_node(other)
    site.wait_for(other, 200)
    site.wait_until_used(other)


def test_no_request_or_stream_fails_while_the_nodes_roll(site):
    cluster = site.cluster
    with load(site, (NGINX, HAPROXY, WITHOUT_RETRIES), (Client.predict, Client.stream)) as progress:
        for name in cluster.names():
            os.kill(cluster.pid(name), signal.SIGTERM)
            site.wait_for(name, 503)
            # The shop may still hold responses for a node that an earlier test killed.
            until(lambda: name not in cluster.living(), f"the end of {name}", timeout_s=90)  # noqa: B023
            cluster.start_node(name)
            site.wait_for(name, 200)
            progress()


def test_no_request_fails_when_a_node_is_killed(site):
    name = site.worker_of("writer")
    with load(site, (NGINX, HAPROXY), (Client.predict,)) as progress:
        site.cluster.kill(name)
        progress()
        site.cluster.start_node(name)
        site.wait_for(name, 200)


def test_a_request_whose_body_is_late_outlasts_a_killed_node(site):
    name = next(name for name in site.cluster.names() if name != site.worker_of("shop"))
    site.wait_until_used(name)
    body = b'["late"]'
    with ExitStack() as stack:
        ports = (NGINX, HAPROXY) * 6  # they are open together, so each node gets some
        clients = [stack.enter_context(closing(Client(site.ca_file, "127.0.0.1", port, site.key))) for port in ports]
        for client in clients:
            client.connection.request("POST", "/models/writer", headers=client.headers | {"Content-Length": len(body)})
        assert site.status("127.0.0.1", HAPROXY) == 200  # by now it has read those headers
        site.cluster.kill(name)
        stack.callback(site.wait_for, name, 200)
        stack.callback(site.cluster.start_node, name)
        for client in clients:
            client.connection.send(body)
        assert {client.connection.getresponse().status for client in clients} == {200}


def test_the_last_node_is_still_used_without_a_quorum(site):
    last = site.worker_of("writer")
    with closing(Client(site.ca_file, address_of(last), 443, site.key)) as client:
        client.predict("first")
    for name in set(site.cluster.names()) - {last}:
        site.cluster.kill(name)
    site.wait_for(last, 503, "/readyz?quorum")
    site.wait_for(last, 200)
    until(lambda: site.status("127.0.0.1", HAPROXY) == 200, "the checks of HAProxy")
    with load(site, (NGINX, HAPROXY), (Client.predict,)) as progress:
        for _ in range(30):  # longer than the checks take to fail
            progress()
