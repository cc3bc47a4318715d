"""A gateway with one web app, whose place the test takes."""

from __future__ import annotations

import base64

from msgspec.structs import replace

from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.control.messages import Address, DomainNames
from idunno.gateway.inference.core.web_calls import WebResponse
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.server import HttpServer
from idunno.models.hosted.domain import Domain
from idunno.wire.http_keys import hash_key
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client

KEY = "idunno_http_" + "a" * 52
DOMAIN, SHOP, BEARER = "ml.test", "shop.ml.test", f"authorization: Bearer {KEY}"
DOMAIN_PORT = Address(is_open=True, cluster="c1")
HANDSHAKE = ["connection: upgrade", "upgrade: websocket", "sec-websocket-key: a"]
UPLOAD = [f"content-length: {1 << 30}"]


class Front:
    def __init__(self, address, names):
        self.backend, self.keys, self.heads, self.exchanges = FakePredictions(), Keys(), [], []
        route = self.backend.routes["digits"]
        signature = replace(route.signature, kind="web")
        self.backend.routes["shop"] = replace(route, model="shop", public_owners=("ana", "bea"), signature=signature)
        self.keys.change([Key("k", hash_key(KEY.encode()), "ben", "user", 3, ("predict",), ("shop",))])
        self.service = InferenceService(self.backend, lambda: 0.0)
        self.hosts, self.reports = HostNames(names), []
        self.server = HttpServer(
            self.backend,
            lambda: 0.0,
            hosts=names,
            host_names=self.hosts,
            address=address,
            service=self.service,
            keys=self.keys,
            report_keyless=lambda: self.reports.append("keyless"),
        )
        self.site = self.server._site
        self.root = "" if address.protocol else "/web/shop"

    def with_container(self):
        route = self.backend.routes["shop"]
        self.backend.routes["shop"] = replace(route, signature=replace(route.signature, port=8000))
        return self

    def assign(self, hosts, former=()):
        if self.hosts.assign(hosts, former):
            self.server.host_names_changed()

    def send(self, line, *headers, body=b"", host="localhost", version="1.1"):
        """The status of the gateway's own response; None if the app has the request."""
        self.client = Client(self.site)
        self.client.send("\r\n".join([f"{line} HTTP/{version}", f"host: {host}", *headers, "", ""]).encode() + body)
        return int(self.written[9:12]) if self.written else None

    def respond(self, *headers, status=200, body=b""):
        pairs = [tuple(header.encode("latin-1").split(b": ", 1)) for header in headers]
        self.exchanges[-1].done(WebResponse(version=1, status=status, headers=pairs, body=body))
        return self.written.decode("latin-1")

    @property
    def written(self):
        return bytes(self.client.transport.written)

    @property
    def seen(self):
        return [b": ".join(header).decode() for header in self.heads[-1].headers[1:]]


def with_domain(front, **names):
    front.hosts.change_models(front.backend.routes, ())
    front.hosts.set_domain(DomainNames(Domain(DOMAIN, "files", 443, 80), **names))
    front.server.host_names_changed()
    return front


def basic(password):
    return "authorization: Basic " + base64.b64encode(f"me:{password}".encode()).decode()
