"""In a container, each app of the matrix answers as under its own command, with no warning."""

import shlex
import socket
from importlib.metadata import version

import pandas as pd
import pytest

import idunno
from tests.cluster.harness import is_listening, until
from tests.cluster.web.matrix.apps import APPS
from tests.cluster.web.matrix.servers import ROWS, own_server, responses, write
from tests.containers.engine import web_image_with

PACKAGES = ("flask", "gunicorn", "fastapi", "uvicorn", "bottle", "quart", "waitress", "django", "a2wsgi")


@pytest.fixture(scope="module")
def archive(engine, tmp_path_factory):
    """One image with all apps. A build and an export for each would take most of the time."""
    base = web_image_with(" ".join(f"{name}=={version(name)}" for name in PACKAGES))
    folder = tmp_path_factory.mktemp("apps")
    for name, app in APPS.items():
        write(app, folder / name)
    (folder / "Dockerfile").write_text(f"FROM {base}\nCOPY . /apps\n")
    engine.podman("build", "--pull-never", "--tag", "localhost/matrix", folder)
    saved = engine.save("localhost/matrix", folder / "apps.tar")
    yield saved
    saved.unlink()


@pytest.fixture(scope="module", autouse=True)
def keeps_image(cluster, archive):
    """Else each undeploy would remove it from the cluster."""
    with idunno.connect(str(cluster.directory)) as client:
        client.deploy("keeper", f"image:{archive}", command="python -m http.server", workers=2)
        yield
        client.undeploy("keeper")


@pytest.fixture(autouse=True)
def resolves_localhost(monkeypatch):
    """As browsers and curl do."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, *rest, **options):
        return resolve("127.0.0.1" if str(host).endswith(".localhost") else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setenv("no_proxy", "127.0.0.1,.localhost")


def statuses(found):
    return found[0], [status for _, status, _ in found[1]]


@pytest.mark.parametrize("name", APPS)
def test_it_answers_as_under_its_own_command(cluster, gateway, archive, tmp_path, name):
    app, said, table = APPS[name], [], tmp_path / "rows.csv"
    command = shlex.join(["sh", "-c", f"cd /apps/{name}\n{app.command}"])
    archive.with_suffix(".toml").write_text(app.files.get("model.toml", ""))
    with own_server(app, write(app, tmp_path / "own")) as port, idunno.connect(str(cluster.directory)) as client:
        client.deploy(name, f"image:{archive}", command=command, route="/predict", told=said.append)
        until(lambda: is_listening(port), "the app's own server")
        own = responses(f"http://127.0.0.1:{port}", app.paths)
    at_its_host = responses(gateway.replace("127.0.0.1", f"{name}.localhost"), app.paths)
    below_web = responses(f"{gateway}/web/{name}", app.paths)  # there, its links lack the prefix
    pd.DataFrame({"x": range(ROWS)}).to_csv(table, index=False)
    cluster.command("infer", name, str(table), "--output", str(tmp_path / "scores.csv"))
    cluster.command("undeploy", name, "--yes")

    assert at_its_host == own
    assert statuses(below_web) == statuses(own)
    assert pd.read_csv(tmp_path / "scores.csv")["y"].tolist() == own[0]
    assert [line for line in said if line.startswith("warning:")] == []
