"""A cluster of its own, whose first node runs no container, so that every command is relayed."""

import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import idunno
from tests.cluster.harness import until
from tests.cluster.users import log_in
from tests.cluster.volumes.forgetful import serving_cluster

DOCKERFILE = """FROM busybox
RUN mkdir -p /app/data && echo served > /app/index.html && chown -R 1001 /app
WORKDIR /app
USER 1001
CMD ["httpd", "-f", "-p", "8080"]
"""


class App:
    """A deployment, as an admin on a laptop sees it."""

    def __init__(self, cluster, admin, image, name):
        self.cluster, self.admin, self.image, self.name = cluster, admin, image, name

    def deploy(self, *words):
        self.url = self.cluster.json("deploy", self.name, self.image, "--port", "8080", *words)["urls"][0]

    def config(self, *words):
        self.cluster.command("config", self.name, *words, "--yes")

    def sh(self, script, client=None, **options):
        return (client or self.admin).exec(self.name, ["sh", "-c", script], **options)

    def start(self, script, **streams):
        """The command line's process."""
        words = [sys.executable, "-m", "idunno", "exec", self.name, "--", "sh", "-c", script]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
        return subprocess.Popen(words, env=self.cluster.environment(str(self.cluster.directory / "n1")), **streams)

    def sleepers(self):
        return int(self.sh("ps -o stat,args | grep -c '^[^Z]* [s]leep 999'").stdout)

    @contextmanager
    def sleeping(self, client=None):
        """The context in which a command runs, with a child that has left its session."""
        with ThreadPoolExecutor(1) as thread:
            command = thread.submit(self.sh, "(setsid env -i sleep 999 &); sleep 999", client)
            until(lambda: (command.done() and command.result()) or self.sleepers() == 2, "its start")
            try:
                yield command
            finally:
                if not command.done():
                    self.sh("killall sleep")

    def identity(self):
        """It changes with the container."""
        return self.sh("cut -d ' ' -f 22 /proc/1/stat").stdout

    def get(self):
        with urllib.request.urlopen(self.url, timeout=30) as response:
            return response.read()

    def log(self):
        return self.cluster.command("logs", "--model", self.name)


@pytest.fixture(scope="package")
def cluster(engine):
    own = serving_cluster(3, sandbox_disk="100MB")
    own.configure("n1", containers="off")
    with own:
        yield own


@pytest.fixture(scope="package")
def new_app(cluster, engine):
    image = "image:" + engine.build("localhost/operated", DOCKERFILE)
    with log_in(cluster, "boss", "--role", "admin") as admin:
        yield lambda name: App(cluster, admin, image, name)


@pytest.fixture(scope="package")
def app(new_app):
    """It has a volume, a secret and limits. Tests leave it serving."""
    shared = new_app("api")
    with idunno.connect(str(shared.cluster.directory)) as owner:
        owner.set_secret("TOKEN", "first-line\nsecond-line")
    shared.config("--env", "COLOR=blue", "--secret", "TOKEN", "--memory", "150MB")
    shared.config("--volume", "data", "--volume-size", "20MB")
    shared.deploy()
    return shared
