"""scripts/install.py installs from where pip would."""

import os
import runpy
import subprocess

import pytest

from tests.cluster.harness import TOP

pytestmark = pytest.mark.slow


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Returns the installs that the script runs with this pip.conf: by whom, and with what."""
    for name in [name for name in os.environ if name.startswith("PIP_") or name.endswith("CA_BUNDLE")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    monkeypatch.setenv("XDG_CONFIG_DIRS", str(tmp_path))
    monkeypatch.setattr("sys.prefix", str(tmp_path))

    def run(configuration, *, uv_status=0):
        def call(command, env=None):
            is_uv = command[0].endswith("/uv")
            if command[-1] == "six":
                calls.append(("uv" if is_uv else "pip", command, env))
            return uv_status if is_uv else 0

        calls = []
        (tmp_path / "pip.conf").write_text(configuration)
        monkeypatch.setattr(subprocess, "call", call)
        assert runpy.run_path(TOP / "scripts/install.py")["install"](["six"])
        assert all(any(word.endswith(str(TOP / "constraints.txt")) for word in words) for _, words, _ in calls)
        return calls

    return run


def test_uv_gets_the_indexes_and_certificates_of_pip_and_no_others(install, monkeypatch):
    monkeypatch.setenv("PIP_CERT", "/of/variable.pem")
    monkeypatch.setenv("PIP_QUIET", "1")
    monkeypatch.setenv("UV_INDEX_URL", "https://of-uv.example")
    [(installer, command, variables)] = install(
        "[global]\nindex-url = https://overridden.example\ncert = /of/file.pem\nconstraint = /own.txt\n"
        "extra-index-url =\n  https://a.example\n  https://b.example\nfind-links = /one /two\n"
        "[install]\nindex-url = https://me:secret@mirror.example\n[download]\nno-index = true\n"
    )
    assert (installer, "--constraint=/own.txt" in command, "secret" in str(command)) == ("uv", True, False)
    assert variables["UV_DEFAULT_INDEX"] == "https://me:secret@mirror.example"
    assert variables["UV_INDEX"] == "https://a.example https://b.example"
    assert variables["UV_FIND_LINKS"] == "/one,/two"
    assert variables["SSL_CERT_FILE"] == "/of/variable.pem"
    assert "UV_INDEX_URL" not in variables


@pytest.mark.parametrize("setting", ["no-index = true", "proxy = http://proxy.example", "only-binary = :all:"])
def test_pip_installs_if_uv_would_ignore_a_setting(install, setting):
    assert [installer for installer, *_ in install(f"[global]\n{setting}\n")] == ["pip"]


def test_of_two_files_with_a_setting_uv_gets_the_one_that_pip_would_take(install, tmp_path):
    (tmp_path / "pip").mkdir()
    (tmp_path / "pip/pip.conf").write_text("[global]\nindex-url = https://of-system.example\n")
    [(installer, _, variables)] = install("[global]\nindex-url = https://of-user.example\n")
    assert (installer, variables["UV_DEFAULT_INDEX"]) == ("uv", "https://of-user.example")


def test_pip_installs_if_uv_fails(install):
    assert [installer for installer, *_ in install("", uv_status=2)] == ["uv", "pip"]
