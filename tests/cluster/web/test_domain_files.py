"""A domain with an admin's own certificate: faults, a renewal, and restores."""

import http.client
import socket
import ssl
from contextlib import closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

import idunno
from tests.cluster.harness import Cluster, CommandFailed, free_ports, until
from tests.support.tls.certificates import Authority

CA = Authority()
NAMES = ("ml.test", "*.ml.test")
APP = "import flask\napp = flask.Flask(__name__)\napp.get('/')(lambda: 'hello')\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    (folder / "app.py").write_text(APP)
    with Cluster(1) as cluster:
        cluster.https_port = free_ports(2)
        cluster.look("deploy", "shop", str(folder))
        yield cluster


@pytest.fixture(autouse=True)
def records(monkeypatch):
    """DNS for the commands that run in this process."""
    found, look_up = {"ml.test": "127.0.0.1"}, socket.getaddrinfo

    def resolve(host, port, *args, **options):
        if host.endswith(".test") and not (host := found.get(".".join(host.split(".")[-2:]))):
            raise socket.gaierror
        return look_up(host, port, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return found


@pytest.fixture
def files(cluster, tmp_path):
    files = CA.write(tmp_path, *NAMES)
    set_domain(cluster, files, f"--https-port={cluster.https_port}", f"--http-port={cluster.https_port + 1}")
    cluster.look("config", "shop", "--public")
    return files


def set_domain(cluster, files, *words, name="ml.test"):
    return cluster.look("domain", "set", name, "--certificate", files[0], "--key", files[1], *words)


def served(port, host="shop.ml.test", path="/"):
    """The verified certificate of a successful request."""
    with closing(http.client.HTTPSConnection(host, port, timeout=30, context=CA.trust())) as connection:
        connection.request("GET", path)
        certificate = connection.sock.getpeercert(binary_form=True)
        assert connection.getresponse().status == 200
    return ssl.DER_cert_to_PEM_cert(certificate)


def problems(cluster):
    return [one["level"] for one in cluster.json("status")["attention"] if one["kind"] == "certificate"]


def test_a_setting_that_cannot_serve_names_its_cause_and_changes_nothing(cluster, files, records, tmp_path):
    before = cluster.json("domain", "show"), served(cluster.https_port)

    def refusal(names, *words, name="ml.test", **options):
        with pytest.raises(CommandFailed) as failed:
            set_domain(cluster, CA.write(tmp_path, *names, **options), *words, name=name)
        assert (cluster.json("domain", "show"), served(cluster.https_port)) == before
        return failed.value.error

    assert "shop.ml.test" in refusal(["ml.test"])
    assert "TOO_SMALL" in refusal(NAMES, key=rsa.generate_private_key(65537, 1024))
    assert "DNS" in refusal(["new.test", "*.new.test"], name="new.test")
    records["new.test"] = "127.0.0.9"
    assert "127.0.0.9" in refusal(["new.test", "*.new.test"], name="new.test")
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = str(other.getsockname()[1])
        assert taken in refusal(NAMES, "--https-port", taken)


def test_an_admin_is_told_that_nodes_on_loopback_serve_no_other_machine(cluster, files):
    with idunno.connect(cluster.directory) as client:
        client.set_domain("ml.test", certificate=files[0], key=files[1], told=(told := []).append)
    assert any("idunno init" in line for line in told)


def test_a_renewal_may_not_lose_the_intermediate(cluster, files, tmp_path):
    middle = CA.intermediate()
    chain = Path(middle.write(tmp_path, *NAMES)[0])
    chain.write_text(chain.read_text() + middle.pem)
    set_domain(cluster, files)
    before = served(cluster.https_port)
    with pytest.raises(CommandFailed, match="lacks the intermediate"):
        set_domain(cluster, middle.write(tmp_path, *NAMES))
    assert served(cluster.https_port) == before


def test_a_certificate_that_is_due_is_a_problem_until_it_is_renewed(cluster, files, tmp_path):
    for days, levels in (((-80, 10), ["soon"]), ((-1, 89), [])):
        set_domain(cluster, CA.write(tmp_path, *NAMES, days=days))
        assert (served(cluster.https_port), problems(cluster)) == (Path(files[0]).read_text(), levels)


def test_a_cluster_file_makes_an_app_public_only_with_a_domain(cluster, files, tmp_path):
    (path := tmp_path / "cluster.toml").write_text("[models.shop.config]\npublic = true\nkeep_logs = true\n")
    cluster.json("apply", str(path), "--dry-run")
    cluster.json("domain", "unset", "--yes")
    with pytest.raises(CommandFailed, match="domain set"):
        cluster.json("apply", str(path), "--dry-run")


@pytest.mark.parametrize("with_keys", [True, False])
def test_a_restore_serves_the_domain_or_asks_for_its_files(cluster, files, tmp_path, with_keys):
    backup, passphrase = tmp_path / "backup", tmp_path / "passphrase"
    passphrase.write_text("a long passphrase for a test")
    keys = ["--with-keys", "--passphrase-file", str(passphrase)] if with_keys else []
    cluster.json("snapshot", str(backup), "--metadata-only", *keys)
    assert Path(files[1]).read_bytes().splitlines()[2] not in backup.read_bytes()
    cluster.json("domain", "unset", "--yes")
    with Cluster(1) as restored:
        restored.down()
        assert restored.json("restore", str(backup), *keys)["certificate_missing"] != with_keys
        restored.up()
        if not with_keys:
            assert until(lambda: problems(restored), "the problem") == ["now"]
            set_domain(restored, files)
        assert restored.json("domain", "show")["hosts"][0]["state"] == "ready"
        assert served(cluster.https_port, "ml.test", "/healthz") == Path(files[0]).read_text()
        assert not problems(restored)
