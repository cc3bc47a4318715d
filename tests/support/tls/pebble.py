"""Pebble, Let's Encrypt's CA for tests, and its name server. Debian's `pebble` has both."""

import json
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

from tests.needs import needs

needs_pebble = needs("pebble")


@contextmanager
def _running(command, log: Path, is_ready):
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            deadline = time.monotonic() + 60
            while not is_ready():
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            yield process
        finally:
            process.kill()


def _curl(prefix, *arguments) -> str | None:
    command = [*prefix, "curl", "-fsS", "--noproxy", "*", "--max-time", "10", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True)
    return None if done.returncode else done.stdout


class NameServer:
    """It knows only the names that `point` adds, unless `default` is the address of all."""

    def __init__(self, folder: Path, ip="127.0.0.1", *, ports=(8053, 8055), default="", prefix=()):
        self.address, self._control = (f"{ip}:{port}" for port in ports)
        self._log, self._default, self._prefix = folder / "dns.log", default, prefix

    def running(self):
        command = [*self._prefix, "pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]
        command += [f"-defaultIPv4={self._default}", f"-dns01={self.address}", f"-management={self._control}"]
        return _running(command, self._log, lambda: self._post("clear-a", host="ready.test"))

    def point(self, host: str, *addresses: str) -> None:
        assert self._post("clear-a", host=host)
        assert not addresses or self._post("add-a", host=host, addresses=addresses)

    def _post(self, path: str, **body) -> bool:
        return _curl(self._prefix, "-d", json.dumps(body), f"http://{self._control}/{path}") is not None


class Pebble:
    """`directory` and `ca` are for `--acme-directory` and `--acme-ca`. `prefix` must end by exec,
    as `nsenter -n` does. Each run has a new root, and knows no account."""

    def __init__(
        self,
        folder: Path,
        dns: str,
        ip="127.0.0.1",
        *,
        ports=(14000, 15000),
        http_port=80,
        validity_s=0,
        blocked=(),
        prefix=(),
    ):
        listen, self._control = (f"{ip}:{port}" for port in ports)
        self.directory, self.ca, self.log = f"https://{listen}/dir", folder / "pebble.pem", folder / "pebble.log"
        self._config, self._dns, self._prefix = folder / "pebble.json", dns, prefix
        key = make_certificate(self.ca, ip)
        config = {
            "listenAddress": listen,
            "managementListenAddress": self._control,
            "certificate": str(self.ca),
            "privateKey": str(key),
            "httpPort": http_port,
            "domainBlocklist": blocked,
            "certificateValidityPeriod": validity_s or 90 * 86_400,
        }
        self._config.write_text(json.dumps({"pebble": config}))

    def running(self, **variables):
        """A context with the process. `variables` are Pebble's, such as PEBBLE_AUTHZREUSE=0."""
        settings = [f"{name}={value}" for name, value in ({"PEBBLE_VA_NOSLEEP": 1} | variables).items()]
        command = [*self._prefix, "env", *settings, "pebble", "-config", self._config, "-dnsserver", self._dns]
        return _running(command, self.log, lambda: self._get(self.directory) and self.root())

    def root(self) -> str | None:
        """The PEM that verifies the issued certificates."""
        return self._get(f"https://{self._control}/roots/0")

    def _get(self, url: str) -> str | None:
        return _curl(self._prefix, "--cacert", self.ca, url)


def make_certificate(file: Path, ip: str) -> Path:
    """Write a self-signed one for a server. Returns the file of its key."""
    key = file.with_suffix(".key")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble"
    names = ["-addext", f"subjectAltName=IP:{ip}"]
    subprocess.run([*command.split(), *names, "-keyout", key, "-out", file], check=True, capture_output=True)
    return key
