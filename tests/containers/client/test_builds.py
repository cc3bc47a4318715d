"""`deploy --container`, `apply` and `try`, with a real engine."""

from __future__ import annotations

import urllib.error

import pytest

from tests.containers.engine import write_files

SERVE = 'CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]\n'
DOCKERFILE = f"FROM busybox\nRUN mkdir /www && cat /proc/sys/kernel/random/uuid > /www/step\nCOPY . /www\n{SERVE}"


@pytest.fixture
def project(tmp_path):
    return write_files(tmp_path / "site", {"Dockerfile": DOCKERFILE, "index.html": "one", ".env": "KEY=hunter2"})


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """The temporary folder of commands."""
    (tmp_path / "scratch").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    return tmp_path / "scratch"


@pytest.mark.core
def test_a_project_is_built_remembered_and_declared(cluster, client, call, engine, project, tmp_path):
    (project / "link").symlink_to("index.html")
    before = sorted(project.iterdir())
    cluster.command("deploy", "built", str(project), "--container", "--port", "8080")
    assert call("/link") == "one"
    with pytest.raises(urllib.error.HTTPError, match="404"):
        call("/.env")
    step, first = call("/step"), cluster.json("models", "built")["container"]["image"]

    client.deploy("built", write_files(project, {"index.html": "two"}))
    assert client.config("built").config.env == {"A": "1"}
    assert call() == "two"


def test_a_target_and_arguments_of_both_kinds_are_applied_kept_and_declared(client, call, project, monkeypatch):
    stages = "FROM busybox AS Live\nARG WORD TOKEN\nRUN mkdir /www && echo -n $WORD $TOKEN | tee /www/index.html\n"
    write_files(project, {"Dockerfile": stages + 'ENTRYPOINT ["httpd", "-f"]\nFROM busybox\nRUN false'})
    monkeypatch.setenv("TOKEN", "hunter2")
    told, arguments = [], ["-p", "8080", "-h", "/www"]
    build_args = {"WORD": "one", "TOKEN": None}
    client.deploy(
        "built", project, container=True, target="live", build_args=build_args, arguments=arguments, told=told.append
    )
    assert call() == "one hunter2"
    assert "hunter2" not in str(told)

    entry = f'path = "site"\ntarget = "live"\nbuild_args = ["TOKEN", "WORD=one"]\narguments = {arguments}'
    assert not client.apply(write_files(project.parent, {"cluster.toml": f"[models.built]\n{entry}"}) / "cluster.toml")
    client.deploy("built", project, told=told.append)
    assert call() == "one"
    assert "`--build-arg TOKEN`" in str(told)
