"""`deploy --container`, `apply` and `try`, with a real engine."""

from __future__ import annotations

import base64
import json
import re
import signal
import subprocess
import urllib.error

import pytest

import idunno
from idunno.client.sources.provenance import Resolved
from tests.cluster.harness import until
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

    told = []
    client.deploy("built", write_files(project, {"index.html": "two"}), told=told.append)
    assert (call(), call("/step")) == ("two", step)
    for expected in ("`--no-container` ends that", "keeps `--container --port 8080`", ".env (credentials)"):
        assert expected in "\n".join(told)
    assert re.search(r"sending \d of \d layers \(\d+ kB", "\n".join(told))
    images = engine.podman("images", "--all", "--no-trunc")
    assert first not in images
    assert "building-" not in images
    assert sorted(project.iterdir()) == before

    file = (
        write_files(tmp_path, {"cluster.toml": '[models.built]\npath = "site"\ncontainer = true\nport = 8080'})
        / "cluster.toml"
    )
    assert client.apply(file) == []
    write_files(project, {"Dockerfile": "FROM busybox\nRUN echo no such $((6*7)); false"})
    assert len(client.apply(file, dry_run=True)) == 1  # a build would fail
    with pytest.raises(idunno.InvalidArgument, match="no such 42"):
        client.apply(file)

    with pytest.raises(idunno.PermissionDenied, match="a node builds and pulls no images"):
        client.deploy("built", Resolved(project, is_unattended=True))
    with pytest.raises(idunno.InvalidArgument, match="--no-container"):
        client.deploy("built", "example:echo")
    with pytest.raises(idunno.Conflict, match="GPU"):
        client.deploy("built", project, device="gpu")
    client.deploy("built", "example:echo", container=False, yes=True)
    assert client.deploy("built", "example:echo").runtime == "python"


def test_an_export_is_the_same_version_and_needs_no_engine(client, call, engine, project, tmp_path, monkeypatch):
    client.deploy("built", project / "Dockerfile", command="httpd -f -p 9000 -h /", env={"A": "1"})
    client.export(tmp_path / "all.toml", models=tmp_path / "models")
    (folder,) = tmp_path.glob("models/built-*")
    engine.podman("load", "--input", folder / "image.tar")
    monkeypatch.setenv("PATH", "")
    assert client.apply(tmp_path / "all.toml") == []
    client.undeploy("built")
    client.apply(tmp_path / "all.toml")
    assert call("/www/") == "one"
    assert client.apply(tmp_path / "all.toml") == []
    (folder / "image.tar").unlink()
    with pytest.raises(idunno.InvalidArgument, match="no image is read"):
        client.deploy("other", folder)


def test_modes_and_links_are_kept_and_a_copied_env_file_is_empty(client, call, project):
    steps = "COPY . /www\nCOPY .env /env\nRUN stat -c '%a %F' /www/a /www/link /www/empty > /www/seen; cat /env >> /www/seen\n"
    write_files(project, {"Dockerfile": f"FROM busybox\n{steps}{SERVE}", "a": "a"})
    (project / "a").chmod(0o751)
    (project / "link").symlink_to("a")
    (project / "empty").mkdir(0o700)
    client.deploy("built", project, container=True)
    assert call("/seen").splitlines() == ["751 regular file", "777 symbolic link", "700 directory"]


def test_earlier_stages_stay_cached_and_do_not_pile_up(client, call, engine, project):
    dockerfile = f"{DOCKERFILE}FROM busybox\nCOPY --from=0 /www /www\n{SERVE}"
    seen = []
    for page in ("first", "second"):
        client.deploy("built", write_files(project, {"Dockerfile": dockerfile, "index.html": page}), container=True)
        assert call() == page
        seen.append((call("/step"), len(engine.podman("images", "--all", "--quiet").split())))
    assert seen[0] == seen[1]


def test_an_interrupted_build_leaves_nothing(cluster, engine, project, scratch):
    def is_in_step():
        return subprocess.run(["pgrep", "-xf", "sleep 617"], capture_output=True).returncode == 0

    write_files(project, {"Dockerfile": "FROM busybox\nRUN sleep 617"})
    with cluster.start("deploy", "built", str(project), "--container") as process:
        until(is_in_step, "the step", timeout_s=120)
        process.send_signal(signal.SIGTERM)
        assert "interrupted" in process.communicate(timeout=60)[1]
    assert not is_in_step()
    assert list(scratch.iterdir()) == []
    assert engine.podman("ps", "--all", "--external", "--quiet") == ""


def test_an_upload_over_http_is_never_built(call, gateway):
    body = {"parameters": {"file:1/Dockerfile": base64.b64encode(DOCKERFILE.encode()).decode()}}
    with pytest.raises(urllib.error.HTTPError) as refusal:
        call("/v2/repository/models/built/load", json.dumps(body).encode(), gateway)
    assert b"a node builds and pulls no images" in refusal.value.read()


def test_try_calls_a_container(cluster, project):
    write_files(project, {"cgi-bin/echo": "#!/bin/sh\nprintf 'Content-Type: application/json\\r\\n\\r\\n'; cat"})
    words = ("try", str(project), '{"a": 1}', "--container", "--route", "/cgi-bin/echo")
    assert cluster.json(*words)["outputs"] == [{"a": 1}]


def test_a_redeploy_keeps_its_dockerfile_and_its_variables(client, call, project):
    write_files(project, {"Dockerfile.prod": DOCKERFILE, "Dockerfile": "FROM busybox\nRUN false"})
    client.deploy("built", project / "Dockerfile.prod", env={"A": "1"})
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
    assert call() == "one hunter2"
    assert "--build-arg TOKEN" in str(told)
    assert "hunter2" not in str(told)
