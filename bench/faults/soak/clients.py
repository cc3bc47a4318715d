"""How the soak reaches the cluster: HTTPS with a key, and the command of a user who has logged
in."""

from __future__ import annotations

import json
import random
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import requests
from requests.adapters import HTTPAdapter

from bench.faults.soak.hosts import Host
from bench.faults.soak.journal import Journal, Violation

SLOW_S = 5
"""A slower request at a healthy node is noted, to match it with a fault and the logs."""


class Excused(Exception):
    """A request failed at a node that a fault had hit."""


@dataclass(frozen=True)
class Site:
    """A host name of the domain, and the CA of its certificate."""

    name: str
    authority: Path

    def send(self, host: Host, method: str, path: str, headers: dict, **options: Any) -> requests.Response:
        """Connect to `host` as if DNS had chosen it, as `curl --resolve` does."""
        adapter = HTTPAdapter()
        adapter.init_poolmanager(connections=1, maxsize=1, server_hostname=self.name)
        headers = {"Host": self.name, **headers}
        with requests.Session() as session:
            session.mount("https://", adapter)
            url = f"https://{host.ip}{path}"
            return session.request(method, url, headers=headers, verify=str(self.authority), **options)


class Clients:
    def __init__(self, hosts: list[Host], journal: Journal, program: Path, release: Path) -> None:
        """`program` is the command that is run first, and `release` the one under test."""
        self.hosts, self.journal, self.program, self.release = hosts, journal, program, release
        self.key = ""

    def healthy_host(self) -> Host:
        return random.choice([host for host in self.hosts if self.journal.was_healthy(host.name, time.monotonic())])

    def command(self, *words: object, timeout_s: int = 240) -> Any:
        """The client picks a node by itself, so no fault excuses a failure."""
        command = [self.program, *map(str, words), "--json", "--timeout", str(timeout_s)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s + 60, check=False)
        if done.returncode:
            raise Violation("FAILED", command=command[1:3], error=done.stderr.strip()[-600:])
        return json.loads(done.stdout)

    def send(
        self, host: Host, method: str, path: str, headers: dict | None = None, site: Site | None = None, **options: Any
    ) -> requests.Response:
        authority = str(self.hosts[0].directory / "ca.pem")
        timeout_s = 60 if self.journal.was_healthy(host.name, time.monotonic()) else 3
        headers = {"Authorization": f"Bearer {self.key}", **(headers or {})}
        if site:
            return site.send(host, method, path, headers, timeout=timeout_s, **options)
        return requests.request(
            method, host.url + path, headers=headers, verify=authority, timeout=timeout_s, **options
        )

    def request(
        self, load: str, host: Host, method: str, path: str, refusal: int = 0, **options: Any
    ) -> requests.Response:
        """`refusal` is an error status that the caller expects."""
        began = time.monotonic()
        try:
            response = self.send(host, method, path, **options)
        except requests.RequestException as error:
            raise self.failure(host, began, path=path, error=repr(error)) from None
        if not response.ok and response.status_code != refusal:
            raise self.failure(host, began, path=path, status=response.status_code, error=response.text[:500])
        if self.journal.was_healthy(host.name, began):
            seconds = time.monotonic() - began
            self.journal.latencies[load].append(seconds)
            if seconds > SLOW_S:
                self.journal.note("slow", during=load, node=host.name, path=path, seconds=round(seconds, 1))
        return response

    def failure(self, host: Host, began: float, **details: object) -> Exception:
        if not self.journal.was_healthy(host.name, began):
            return Excused()
        return Violation("FAILED", node=host.name, seconds=round(time.monotonic() - began, 1), **details)

    def is_ready(self, host: Host) -> bool:
        try:
            return self.send(host, "GET", "/readyz").ok
        except requests.RequestException:
            return False
