# Servers that the user runs, behind real nodes and their sandbox.
from __future__ import annotations

import datetime
import http.client
import ipaddress
import json
import os
import ssl
from unittest.mock import patch

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

import idunno
from idunno.base.errors import ModelFailed, PermissionDenied
from tests.cluster.harness import Cluster, files_with
from tests.cluster.serving.support import post
from tests.support.samples.openai_servers import Server, chunk, event

pytestmark = pytest.mark.cluster

KEY, VARIABLE = "sk-only-for-this-test", "IDUNNO_UPSTREAM_KEY"
CHAT, HELLO = "/v1/chat/completions", {"model": "llm", "messages": [{"role": "user", "content": "hi"}]}


def self_signed(path):
    """A server's context, whose certificate for 127.0.0.1 is written to `path`."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name, day = x509.Name.from_rfc4514_string(f"CN={path.stem}"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    pem = serialization.Encoding.PEM
    path.write_bytes(builder.add_extension(names, critical=False).sign(key, hashes.SHA256()).public_bytes(pem))
    secret = path.with_suffix(".key")
    secret.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path, secret)
    return context


@pytest.fixture(scope="module")
def setting(tmp_path_factory):
    """Only n2 has the key and the CA."""
    ca, spawn = tmp_path_factory.mktemp("ca") / "ours.pem", Cluster.spawn

    def with_variables(cluster, node):
        with patch.dict(os.environ, {VARIABLE: KEY, "IDUNNO_UPSTREAM_CA": str(ca)} if node.name == "n2" else {}):
            return spawn(cluster, node)

    with (
        patch.object(Cluster, "spawn", with_variables),
        Cluster(2) as cluster,
        Server("a", KEY, self_signed(ca)) as server,
        idunno.connect(str(cluster.directory)) as admin,
    ):
        yield cluster, admin, server, admin.deploy("llm", f"openai:{server.address}", options={"key_env": VARIABLE})


def test_a_node_without_the_key_says_so_and_forwards(setting):
    cluster, admin, server, info = setting
    errors = {one.node: one.error for one in info.workers}
    assert errors == {"n1": f"{VARIABLE} is not set on this node: set it, and restart the node", "n2": ""}
    address = next(one["http"] for one in cluster.members() if one["name"] == "n1")
    server.respond = lambda it: it.json({"error": {"message": f"{KEY} at {server.address}"}}, 400)
    assert post(address, CHAT, HELLO, {"X-Mine": "1"})["error"]["message"].endswith("[key] at [address]/v1")
    assert "X-Mine" not in server.seen[-1][1]
    server.respond = None
    assert [one["text"] for one in admin.predict("llm", ["hi", "ho"]).outputs] == ["from a"] * 2
    assert files_with(KEY, cluster.directory) == []


def test_a_job_transcribes_a_folder(setting, tmp_path):
    _, admin, server, _ = setting
    admin.deploy("ears", f"openai:{server.address}", task="transcriptions", options={"key_env": VARIABLE})
    for name in ("a.wav", "b.wav"):
        (tmp_path / name).write_bytes(b"RIFF" + name.encode())
    assert [one["output"] for one in admin.results(admin.infer("ears", tmp_path))] == [{"text": "hello"}] * 2
    assert b"RIFFb.wav" in server.seen[-1][2] + server.seen[-2][2]


def test_a_disconnect_reaches_the_server(setting):
    cluster, _, server, _ = setting
    server.respond = lambda it: (it.stream(event(chunk("x")), ends=False), it.hang())
    connection = http.client.HTTPConnection(
        next(one["http"] for one in cluster.members() if one["name"] == "n1"), timeout=30
    )
    connection.request("POST", CHAT, json.dumps(HELLO | {"stream": True}))
    with connection.getresponse() as response:
        assert b'"model":"llm"' in response.readline()
    connection.close()
    assert server.hung_up.acquire(timeout=10)
    server.respond = None


def test_a_certificate_of_another_ca_is_refused(setting, tmp_path):
    with Server(tls=self_signed(tmp_path / "other.pem")) as other:
        with pytest.raises(ModelFailed, match="certificate is not trusted"):
            setting[1].deploy("other", f"openai:{other.address}", options={"key_env": VARIABLE})
        assert other.connections == []


def test_only_admins_deploy_and_an_export_applies_again(setting, tmp_path, monkeypatch):
    cluster, admin, server, _ = setting
    assert f'path = "openai:{server.address}"' in admin.export(tmp_path / "all.toml", models=tmp_path)
    assert [one for one in admin.apply(tmp_path / "all.toml", dry_run=True) if one.name == "llm"] == []
    place = f"127.0.0.1:{cluster.port}"
    cluster.look("login", place, "--token", cluster.json("token", "new", "--role", "user")["token"], "--name", "ann")
    monkeypatch.setenv("IDUNNO_HOME", str(cluster.home))
    with idunno.connect(place) as ann, pytest.raises(PermissionDenied, match="only admins"):
        ann.deploy("anns", f"openai:{server.address}")
