"""Problems that can be caused and removed on real nodes, and what each view says of them."""

import datetime
import json
import re
import urllib.error
import urllib.request
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.cluster.harness import CommandFailed

MODEL = """
import os, time
def is_set(flag):
    return os.path.exists(os.path.join({flags!r}, flag))
def load(folder):
    if is_set("unloadable"):
        raise ImportError("a library is gone")
def predict(model, batch: list[dict]):
    if is_set("hangs"):
        time.sleep(999)
    if is_set("crashes"):
        os._exit(1)
    if is_set("raises"):
        raise ValueError(f"no features for {{batch}}")
    return [2 * float(row["x"]) for row in batch]
"""


def deploy_breakable(cluster, name, *options):
    """Returns the folder in which a file `hangs`, `crashes`, `raises` or `unloadable` breaks it."""
    flags, code = cluster.directory / f"{name}-flags", cluster.directory / f"{name}-code"
    flags.mkdir()
    code.mkdir()
    (code / "model.py").write_text(MODEL.format(flags=str(flags)))
    (code / "model.toml").write_text("timeout = 3\n")
    cluster.command("deploy", name, str(code), *options)
    return flags


def write_certificate(folder: Path, days):
    """Returns the settings for a certificate that expires in so many days."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=models.test")
    end, pem = datetime.datetime.now() + datetime.timedelta(days), serialization.Encoding.PEM
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime.datetime(2020, 1, 1), end)
    (folder / "site.key").touch(0o600)
    (folder / "site.key").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    (folder / "site.pem").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem))
    return {"http_certificate": str(folder / "site.pem"), "http_key": str(folder / "site.key")}


def fetch(address, path, body=None):
    """The status and text of the response."""
    try:
        with urllib.request.urlopen(f"http://{address}{path}", body, timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def kinds_by_view(cluster, addresses):
    """The kinds of problem that each view shows. `addresses`: the HTTP addresses by node."""
    found = {}
    for name in cluster.living():
        status = cluster.json("status", where=str(cluster.directory / name))
        snapshot = json.loads(fetch(addresses[name], "/api/snapshot")[1])
        metrics = fetch(addresses[name], "/metrics")[1]
        found[f"status of {name}"], found[f"dashboard of {name}"] = kinds_in(status), kinds_in(snapshot)
        found[f"metrics of {name}"] = set(re.findall(r'idunno_problem\{kind="([^"]+)"', metrics))
    return found


def kinds_in(document):
    return {entry["kind"] for entry in document["attention"]}


def passes_check(cluster):
    try:
        cluster.look("status", "--check")
    except CommandFailed:
        return False
    return True
