"""A reverse proxy on a node's machine, and a stranger on another one."""

import http.client
import json
import threading
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.cluster.harness import until
from tests.cluster.hosts.site import advice, form_cluster, machines
from tests.integration.features.notify.servers import serving
from tests.support.tunnels.client import Wire

pytestmark = pytest.mark.cluster
NAME = "models.example.com"
APP = """import threading
def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    yield b"ready"
    while environ["PATH_INFO"] == "/endless" and not threading.Event().wait(0.1):
        yield b"more"
"""


class Proxy(BaseHTTPRequestHandler):
    def do_GET(self):
        with closing(http.client.HTTPConnection("127.0.0.1", 8000, timeout=60)) as node:
            node.request("GET", self.path, headers={**self.headers, "X-Forwarded-For": self.client_address[0]})
            response = node.getresponse()
            self.wfile.write(b"HTTP/1.0 %d \r\n\r\n%b" % (response.status, response.read()))


@pytest.fixture
def site():
    with machines("ml-a", "laptop") as (a, laptop), a.call(ThreadingHTTPServer, (a.address, 80), Proxy) as proxy:
        form_cluster(a)
        (a.home / "shop").mkdir()
        (a.home / "shop/app.py").write_text(APP)
        a.run("idunno deploy shop shop --web app:app")
        a.open_port(80, ["tcp"])
        a.call(threading.Thread(target=proxy.serve_forever, daemon=True).start)
        yield a, laptop
        proxy.shutdown()


def get(laptop, path, *headers, host=NAME):
    options = " ".join(f"-H '{header}'" for header in (f"Host: {host}", *headers))
    status = laptop.run(f"curl -sS --retry 10 -o body -w '%{{http_code}}' {options} http://ml-a{path}")
    return int(status), (laptop.home / "body").read_text()


def problems(machine):
    listed = json.loads(machine.run("idunno status --json"))["attention"]
    return [one for one in listed if one["kind"] == "keyless-access"]


def findings(machine):
    return [one for one in json.loads(machine.run("idunno doctor --json"))["findings"] if one["check"] == "access"]


def test_the_advice_for_an_unknown_name_lets_in_only_callers_with_a_key(site):
    a, laptop = site
    status, refusal = get(laptop, "/web/shop/")
    assert status == 403
    a.restart_with(advice(refusal, "http_require_keys"), f'{advice(refusal, "http_names")} = "{NAME}"')
    a.run(advice(refusal, "idunno config", NAME="shop", HOST="shop.example.com"))
    key = a.run("idunno token new --http ben --model shop")
    for host, path in ((NAME, "/web/shop/"), (NAME, "/models"), ("localhost", "/models"), ("shop.example.com", "/")):
        assert get(laptop, path, host=host)[0] == 401
        assert get(laptop, path, f"Authorization: Bearer {key}", host=host)[0] == 200
    assert (problems(a), findings(a)) == ([], [])


def test_a_served_stranger_is_reported_until_the_setting_is_written_out(site):
    a, laptop = site
    a.restart_with(f'http_names = "{NAME}"')
    (finding,) = findings(a)
    assert (finding["level"], problems(a)) == ("problem", [])
    with ExitStack() as stack:
        address, received = a.call(stack.enter_context, serving())
        a.run(f"idunno notify add http://{address}/200")
        assert get(laptop, "/web/shop/") == (200, "ready")
        (problem,) = until(lambda: problems(a), "the problem")
        until(lambda: any(b"keyless-access" in one.body for one in received), "its notification", timeout_s=180)

    a.restart_with(advice(problem["why"], "http_require_keys = false"))
    assert get(laptop, "/web/shop/") == (200, "ready")
    assert (findings(a), problems(a)) == ([], [])
    a.restart_with(advice(finding["next"], "http_require_keys"))
    assert get(laptop, "/web/shop/")[0] == 401


def test_a_revoked_key_ends_the_stream_of_a_sandboxed_app(site):
    a, _ = site
    key = json.loads(a.run("idunno token new --http ben --model shop --json"))
    with a.call(Wire, 8000, "GET /web/shop/endless", {"X-API-Key": key["token"]}) as stream:
        assert stream.response()[0] == 200
        assert not stream.has_ended()
        a.run(f"idunno token revoke {key['id']}")

        def is_cut_off():
            return any(stream.has_ended() for _ in range(100))

        until(is_cut_off, "the end of the stream")
