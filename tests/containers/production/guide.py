"""Follows the guide "Go to production". Only its addresses, its domain and the CA are replaced."""

from __future__ import annotations

import re
from pathlib import Path
from tempfile import mkdtemp

from tests.cluster.harness import TOP
from tests.containers.engine import write_files
from tests.containers.production.load import Load
from tests.containers.production.site import NODE
from tests.deploy.pods import SUBNET

DOMAIN = "ml.example.test"
TEXT = (TOP / "docs/guides/production.md").read_text()
TEXT = TEXT.replace("example.com", "example.test").replace("203.0.113.", f"{SUBNET}.1")


def commands_in(text):
    return "".join(re.findall(r"(?s)```(?:ba)?sh\n(.*?)```", text)).splitlines()


(INIT, *START, JOIN), COMMANDS = map(commands_in, TEXT.split("\n## Log in\n"))
CI_COMMANDS = re.findall(r"(?m)^ +(idunno .*)", re.search(r"(?s)```yaml\n(.*?)```", TEXT)[1])
OPEN_PORTS = [
    f"{protocol.lower()} dport {port}"
    for ports, protocols in re.findall(r"(?m)^\| (\d.*?), (.*?) \|", TEXT)
    for port in ports.split(" and ")
    for protocol in protocols.split(" and ")
]


class Team:
    """It has followed the whole guide with the files of `repository`."""

    def __init__(self, site, repository):
        self.site, self._done = site, {}
        token = self._set_up(site.add_server(), INIT)
        self.join(token)
        self.join(token)
        site.point(DOMAIN)
        self.nodes_after_join = self.nodes()
        write_files(site.laptop.home, repository)
        token = site.servers[0].run(COMMANDS[0])
        for line in COMMANDS[1:]:
            ca = f" --yes --acme-directory {site.ca.directory} --acme-ca {site.ca.ca}" if " domain set " in line else ""
            self._done[line] = site.run(line.replace("TOKEN", token) + ca)
        self.key = self.result("token new --http").stdout.strip()

    def join(self, token):
        server = self.site.add_server()
        own = f"--name {server.name} --listen {server.address}"
        self._set_up(server, re.sub(r"--name b --listen [\d.]+", own, JOIN), token)
        return server

    def _set_up(self, server, command, token=""):
        for port in OPEN_PORTS:
            server.machine.sudo("nft", f"add rule inet own input {port} accept")
        output = server.run(command, token)
        for line in START:
            server.run(line)
        server.run("idunno status --wait 120 --cluster ~/node >/dev/null")
        return output

    def nodes(self):
        """Their processes and settings."""
        return [(one.node(), one.machine.path(f"{NODE}/node.toml").read_text()) for one in self.site.servers]

    def result(self, words):
        [done] = [done for line, done in self._done.items() if words in line]
        return done

    def push(self, repository):
        """Run the guide's workflow in an empty home. Returns the error that ends it, or ""."""
        home = write_files(Path(mkdtemp(prefix="ci-", dir=self.site.laptop.home)), repository)
        login = self.result("token new --ci").stdout.strip()
        for line in CI_COMMANDS:
            done = self.site.attempt(f"env -C {home} HOME={home} IDUNNO_LOGIN={login} {line}")
            assert login not in done.stdout + done.stderr
            if done.returncode:
                return done.stderr.splitlines()[-1]
        return ""

    def curl(self, words):
        return self.site.run(f"curl -sS --fail-with-body -m 60 -H 'Authorization: Bearer {self.key}' {words}").stdout

    def open(self, page, url, ready):
        """As if the key were typed into the browser's prompt."""
        page.open(url.replace("://", f"://me:{self.key}@"), "body")
        page.open(url, ready)

    def load(self):
        """For the API, for the light page's link to it, and for the domain itself."""
        requests = [
            (f"api.{DOMAIN}", "POST", "/predict", '{"length": 1.4}', "setosa"),
            (f"page.{DOMAIN}", "GET", "/cgi-bin/classify", None, "setosa"),
            (DOMAIN, "GET", "/models/api", None, "api"),
        ]
        return Load(self.site, self.key, requests)


def links_in(done):
    return {link.rstrip(".,;:") for link in re.findall(r"https?://[^\s`'\")]+", done.stdout + done.stderr)}
