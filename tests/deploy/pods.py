# Stand-ins for pods: deploy/start-node in network namespaces on a bridge, which has no route out.
# Names resolve through one hosts file that the test writes, as a cluster's name server would.
from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

from tests.cluster.harness import until
from tests.deploy.programs import DEPLOY, environment, need_root, run

SUBNET = "192.0.2"  # reserved for documentation
ENTER = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf && exec "$@"'


class Network:
    def __init__(self, folder):
        need_root("make network namespaces", "ip")
        self.folder, self.hub, self.pods, self._names = folder, f"idunno-{os.getpid()}", [], {}

    def __enter__(self):
        (self.folder / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (self.folder / "hosts").touch()
        (self.folder / "join").mkdir()
        self.resolve({"localhost": "127.0.0.1"})
        run("ip", "netns", "add", self.hub)
        ip(self.hub, "link add bridge0 type bridge", f"addr add {SUBNET}.1/24 dev bridge0", "link set bridge0 up")
        ip(self.hub, "link set lo up")
        self._inside = ThreadPoolExecutor(1, initializer=_enter, initargs=[self.hub])
        return self

    def __exit__(self, *_):
        for pod in self.pods:
            if pod.process is not None:
                pod.stop(signal.SIGKILL)
        self._inside.shutdown()
        run("ip", "netns", "delete", self.hub)

    def resolve(self, names):
        self._names |= names
        with (self.folder / "hosts").open("r+") as file:  # in place, and never empty: it is mounted
            file.write("".join(f"{address} {name}\n" for name, address in self._names.items()).ljust(2000))

    def enter(self, space):
        """The words before a command that is to run in a namespace."""
        return ["ip", "netns", "exec", space, "sh", "-c", ENTER, self.folder]

    def connect(self, address, port):
        return self._inside.submit(socket.create_connection, (address, port), 5).result()


class Pod:
    def __init__(self, network, name, variables):
        self.network, self.name, self.process, self.address = network, name, None, ""
        self.directory, self._space = network.folder / name, f"{network.hub}-{name}"
        volumes = {"IDUNNO_CLUSTER": str(self.directory), "IDUNNO_TOKEN_FILE": str(network.folder / "join/token")}
        self.variables = environment(network.folder, **{**variables, **volumes})
        self._enter = network.enter(self._space)
        network.pods.append(self)

    def start(self, host):
        self.address = f"{SUBNET}.{host}"
        run("ip", "netns", "add", self._space)
        link = f"link add {self.name} type veth peer name eth0 netns {self._space}"
        ip(self.network.hub, link, f"link set {self.name} master bridge0 up", "neigh flush all")
        ip(self._space, f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up")
        with self.directory.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self._enter, DEPLOY / "start-node"],
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def stop(self, how=signal.SIGTERM, grace_s=60):
        """Returns the exit status. The pod's address is gone afterwards."""
        self.process.send_signal(how)
        status, self.process = self.process.wait(grace_s), None
        ip(self.network.hub, f"link delete {self.name}")
        run("ip", "netns", "delete", self._space)
        return status

    def inside(self, *words):
        """As `kubectl exec`."""
        return run(*self._enter, *words, env=self.variables)

    def json(self, *words):
        return json.loads(self.inside("idunno", *words, "--json"))

    def ask(self, path, body=None, *, key="", name=""):
        """(status, body); 0 without an answer. With `name`, the certificate must have it."""
        context = ssl.create_default_context(cafile=self.directory / "ca.pem" if name else None)
        if not name:  # as the kubelet's probes
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPConnection(name or self.address, 8000)
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"} if key else {}
        try:
            connection.sock = context.wrap_socket(
                self.network.connect(self.address, 8000), server_hostname=name or None
            )
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()
        except OSError as error:
            return 0, str(error)
        finally:
            connection.close()

    def wait_for(self, path, name=""):
        def answers():
            assert self.process.poll() is None, self.directory.with_suffix(".log").read_text()
            return self.ask(path, name=name)[0] == 200

        until((self.directory / "identity.json").exists, f"the directory of {self.name}", timeout_s=120)
        until(answers, f"{path} of {self.name}", timeout_s=120)


def ip(space, *commands):
    run("ip", "-netns", space, "-batch", "-", input="\n".join(commands))


def _enter(space):
    """Move this thread into the namespace."""
    with open(f"/run/netns/{space}") as file:
        os.setns(file, os.CLONE_NEWNET)
