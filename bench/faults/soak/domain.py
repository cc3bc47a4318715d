"""A domain with a wildcard certificate, at which every node serves HTTPS by host name."""

from __future__ import annotations

import random

import requests

from bench.faults.soak.clients import Site
from bench.faults.soak.containers import ROUTE
from bench.faults.soak.hosts import Host
from bench.faults.soak.journal import expect
from bench.faults.soak.loads import Load
from tests.cluster.web.given_domain import DOMAIN, write_certificate


class Domain(Load):
    """Each host name must lead to its own app and demand a key, at any node.

    Only the domain's CA is trusted, so a node that serves another certificate fails the request.
    """

    pause_s = 0.3

    def set_up(self) -> None:
        self.clients.command("domain", "set", DOMAIN, *write_certificate(self.inputs.folder))

    def step(self, turn: int) -> None:
        checks = (self.check_model, self.check_web_app, self.check_container, self.check_refusals)
        checks[turn % len(checks)](random.choice(self.clients.hosts), random.randrange(len(self.inputs.rows)))

    def check_model(self, host: Host, x: int) -> None:
        response = self.post_to(host, DOMAIN, "/models/double", [[x]])
        expect(response.json()["outputs"], [[2 * x]])

    def check_web_app(self, host: Host, row: int) -> None:
        response = self.post_to(host, f"shop.{DOMAIN}", "/predict", self.inputs.rows[row])
        self.expect_scores([row], [response.json()["probabilities"]])

    def check_container(self, host: Host, x: int) -> None:
        response = self.post_to(host, f"boxed.{DOMAIN}", ROUTE, {"x": x})
        expect(response.json()["y"], 3 * x)

    def check_refusals(self, host: Host, x: int) -> None:
        keyless = self.post_to(host, f"boxed.{DOMAIN}", ROUTE, {"x": x}, headers={"Authorization": None}, refusal=401)
        expect(keyless.status_code, 401)
        unknown = self.post_to(host, f"unknown.{DOMAIN}", "/models/double", [[x]], refusal=404)
        expect(unknown.status_code, 404)

    def post_to(self, host: Host, host_name: str, path: str, body: object, **options: object) -> requests.Response:
        return self.post(host, path, body, site=Site(host_name, self.inputs.folder / "ca.pem"), **options)
