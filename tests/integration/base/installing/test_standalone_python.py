"""What differs in the Python that uv downloads: its paths of CAs, and its system calls."""

import os
import signal
import ssl
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from idunno.base.installing.certificates import trusted_ca_file
from idunno.client.fetching.variables import user_certificates
from idunno.sandbox.child.container_usage import Usage, UsageFile
from idunno.sandbox.child.pidfds import pidfd_open
from idunno.sandbox.containers.stopping import terminate

PEM = "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n"
VOLUME_HELPER = """
import os, pathlib, signal, sys
vars(os).pop("pidfd_open", None), vars(signal).pop("pidfd_send_signal", None)
from idunno.sandbox.containers.volume_helper import Jobs
Jobs(pathlib.Path(sys.argv[1]), None).watch(int(sys.argv[2]), deadline_s=0)
"""


@pytest.fixture
def bundle(tmp_path, monkeypatch):
    """Debian's, where this Python looks for a cert.pem."""
    paths = ("SSL_CERT_FILE", str(tmp_path / "cert.pem"), "SSL_CERT_DIR", str(tmp_path))
    monkeypatch.setattr(ssl._ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    (tmp_path / "ca-certificates.crt").write_text(PEM.format("public"))
    return tmp_path / "ca-certificates.crt"


def test_a_private_ca_does_not_replace_the_public_ones(bundle, tmp_path):
    (tmp_path / "own.pem").write_text(PEM.format("private"))
    content = user_certificates({"REQUESTS_CA_BUNDLE": str(tmp_path / "own.pem")})
    assert content.decode() == PEM.format("private") + PEM.format("public")


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_the_systems_cas_are_trusted_unless_the_user_chose_others(bundle, monkeypatch, variable):
    assert trusted_ca_file() == str(bundle)
    monkeypatch.setenv(variable, "elsewhere")
    assert trusted_ca_file() is None


@pytest.fixture
def process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


def test_a_container_is_measured(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with closing(UsageFile()) as file:
        file.write(Usage(threads=3))
        assert file.read().threads == 3


def test_a_container_is_stopped(process, monkeypatch):
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    terminate(Path(f"/proc/{process.pid}"), signal.SIGTERM, lambda: None)
    assert process.wait(60) < 0
    with pytest.raises(ProcessLookupError):
        pidfd_open(process.pid)


@pytest.mark.slow
def test_an_app_ends_with_the_lease_of_its_volume(process, tmp_path):
    with subprocess.Popen([sys.executable, "-c", VOLUME_HELPER, tmp_path, str(process.pid)], stdin=subprocess.PIPE):
        assert process.wait(60) == -signal.SIGKILL
