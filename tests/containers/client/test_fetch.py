"""`--fetch` for containers, with a hub on loopback."""

from __future__ import annotations

import io
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed, PermissionDenied
from idunno.client.fetching import warming
from tests.cluster.harness import Cluster, free_ports, until
from tests.cluster.users import log_in
from tests.containers.engine import SMALL_PYTHON, small_python_image, web_image_with, write_files

APP = """
import json, os, pathlib, threading, urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
CACHE = pathlib.Path.home() / ".cache"
def load(path):
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        urllib.request.urlretrieve(os.environ.get("HF_ENDPOINT", "") + "/" + path.name, path)
    return path.read_text()[:3]
class Handler(BaseHTTPRequestHandler):
    def reply(self, value, status=200):
        self.send_response(status); self.end_headers(); self.wfile.write(json.dumps(value).encode())
    def do_GET(self):
        for folder in (CACHE, CACHE.parent, pathlib.Path("/tmp")):
            (folder / "writable").touch()
        self.reply([load(CACHE / "eager.pt"), os.environ.get("HF_HUB_OFFLINE")])
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/always":
            urllib.request.urlopen(os.environ["HF_ENDPOINT"])
        self.reply(load(pathlib.Path("lazy.pt"))) if b"photo" in body else self.reply("no photo", 422)
load(CACHE / "eager.pt")
pathlib.Path("login.txt").write_text(os.environ.get("HUB_TOKEN", ""))
# more
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""
DOCKERFILE = f"""FROM {SMALL_PYTHON}
RUN mkdir -p /home/app /app && chown 1000 /home/app /app && rm /bin/sh
ENV HOME=/home/app
USER 1000
WORKDIR /app
COPY . .
CMD ["python", "app.py"]
"""
PAGE = """
import streamlit as st
from huggingface_hub import hf_hub_download
hf_hub_download("/".join(reversed(["top", "org"])), "w.bin")
if st.button("go"):
    hf_hub_download("org/clicked", "w.bin")
"""
WARM = 'POST /lazy {"q": "photo"}'


class Hub(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        self.send_response(200)
        self.end_headers()
        if self.path == "/slow.pt":
            self.server.may_finish.wait(120)
        self.wfile.write(self.server.content * 400_000)

    def do_HEAD(self):
        self.send_response(200)
        self.send_header("x-repo-commit", "c" * 40)
        self.send_header("etag", self.path.encode().hex()[:40])
        self.send_header("content-length", "1200000")
        self.end_headers()

    def log_message(self, *arguments):
        pass


@pytest.fixture
def hub(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as server:
        server.paths, server.content, server.may_finish = [], b"old", threading.Event()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setattr(warming, "QUIET_S", 0.2)
        yield server
        server.may_finish.set()
        server.shutdown()


@pytest.fixture
def project(tmp_path, hub, engine):
    small_python_image()
    yield write_files(tmp_path / "project", {"Dockerfile": DOCKERFILE, "app.py": APP})
    assert engine.podman("ps", "--all", "--quiet") == ""


def command(cluster, *words):
    return subprocess.Popen(
        [sys.executable, "-m", "idunno", "--cluster", cluster.directory, *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


@pytest.mark.core
def test_downloads_are_private_files_that_later_versions_keep(cluster, client, call, hub, project, tmp_path):
    told, token = [], "a-token-of-the-hub"
    write_files(tmp_path, {"a.jpg": "photo", "hub.env": f"HUB_TOKEN={token}"})
    warm = f"POST /lazy file=@{tmp_path}/a.jpg"
    client.deploy("built", project, container=True, warm=warm, env_file=tmp_path / "hub.env", told=told.append)
    assert "  /app/lazy.pt (1.2 MB)" in told
    assert client.signature("built").timeout_s == 300
    assert "not stored (with a secret's value): /app/login.txt" in told
    assert not any("as on a worker" in line for line in told)
    assert (call(), call("/lazy", b"photo")) == ('["old", "1"]', '"old"')

    with log_in(cluster, "stranger-to-weights") as stranger:
        for row in client.ls(".idunno/models/built/private/"):
            with pytest.raises(PermissionDenied):
                stranger.get(row.name, io.BytesIO())
            if row.size < 10**7:
                client.get(row.name, content := io.BytesIO())
                assert not re.search(f"{token}|{os.environ['HF_ENDPOINT']}".encode(), content.getvalue())

    told.clear()
    client.deploy("built", write_files(project, {"lazy.pt": "own"}), told=told.append)
    assert not any(line.startswith("fetched files: sending") for line in told)
    assert (call(), call("/lazy", b"photo")) == ('["old", "1"]', '"own"')
    assert hub.paths == ["/eager.pt", "/lazy.pt"]


def test_a_rollback_restores_the_old_weights(client, call, hub, project):
    options = {"env": {"HF_ENDPOINT": os.environ["HF_ENDPOINT"]}, "fetch": True}
    client.deploy("built", project, container=True, **options)
    hub.content = b"new"
    client.deploy("built", project, **options)
    assert "new" in call()
    client.rollback("built")
    until(lambda: "old" in call(), "the old weights")
    assert hub.paths == ["/eager.pt"] * 2

    write_files(project, {"Dockerfile": DOCKERFILE + "ENV HOME=/tmp\n"})
    with pytest.raises(InvalidArgument, match=r"HOME has changed.*--fetch"):
        client.deploy("built", project)
    with pytest.raises(ModelFailed):
        client.deploy("built", project, fetch=False)


def test_a_failed_request_or_start_deploys_nothing(client, project):
    with pytest.raises(ModelFailed, match=r"POST /lazy was answered with 422 .*no photo"):
        client.deploy("built", project, container=True, warm="POST /lazy q=text")
    with pytest.raises(ModelFailed, match=r"(?s)has ended.*ZeroDivisionError"):
        client.deploy("built", write_files(project, {"app.py": "1 / 0"}), container=True, fetch=True)
    assert client.ls(".idunno/models/built/") == []


def test_a_request_that_always_needs_the_network_gets_a_warning(client, project):
    told = []
    client.deploy("built", project, container=True, warm="POST /always q=photo", told=told.append)
    assert any("as on a worker, POST /always" in line for line in told), told


def test_the_example_and_a_stalled_thread_download_too(client, hub, project):
    told, thread = [], 'threading.Thread(target=load, args=[CACHE / "slow.pt"]).start()'
    files = {"app.py": APP.replace("# more", thread), "model.toml": 'example = "a.csv"', "a.csv": "q,n\nphoto,1\n"}

    def tell(line):
        told.append(line)
        if "in the background" in line:
            hub.may_finish.set()

    client.deploy("built", write_files(project, files), container=True, fetch=True, route="/lazy", told=tell)
    assert {"  /app/lazy.pt (1.2 MB)", "  /home/app/.cache/slow.pt (1.2 MB)"} <= set(told), told


def test_the_page_can_be_used_and_ctrl_c_leaves_nothing(cluster, client, call, project, engine):
    for is_interrupted in (True, False):
        with command(cluster, "deploy", "built", project, "--container", "--warm", "page") as process:
            url = next(found[1] for line in process.stdout if (found := re.match(r"open (\S+)/ and", line)))
            assert call("/lazy", b"photo", url) == '"old"'
            if is_interrupted:
                process.send_signal(signal.SIGINT)
                process.wait(60)
            output, _ = process.communicate("\n", 120)
        assert bool(process.returncode) == is_interrupted, output
        assert engine.podman("ps", "--all", "--quiet") == ""
    assert call("/lazy", b"photo") == '"old"'
    with command(cluster, "models", "built", "--json") as process:
        assert json.load(process.stdout)["fetched"]["files"]["/app/lazy.pt"] == 1_200_000


def test_apply_fetches_once_and_an_export_has_the_files(client, call, hub, project, tmp_path):
    file = tmp_path / "cluster.toml"
    file.write_text("[models.built]\npath = 'project'\ncontainer = true\nfetch = true\n")
    assert client.apply(file)
    assert not client.apply(file)
    write_files(project, {"app.py": APP + "\n"})
    assert client.apply(file)
    assert hub.paths == ["/eager.pt"]
    file.write_text(f"{file.read_text()}warm = ['{WARM}']\n")
    assert client.apply(file)

    client.export(file, models=tmp_path / "models")
    assert not client.apply(file)
    client.undeploy("built")
    hub.content = b"new"
    client.apply(file)
    assert (call(), call("/lazy", b"photo")) == ('["old", "1"]', '"old"')


def test_an_archive_without_python_is_fetched_and_restored_from_a_backup(engine, call, hub, tmp_path):
    start = "test -f /www/w.pt || wget -Y off -O /www/w.pt $HF_ENDPOINT/w.pt; httpd -f -p 127.0.0.1:$PORT -h /www"
    tag = engine.build("without-python", f"FROM busybox\nVOLUME /www\nCMD {start}\n")
    archive = engine.save(tag, tmp_path / "saved.tar", "oci-archive")
    engine.podman("rmi", tag)
    backup, address = str(tmp_path / "backup"), f"127.0.0.1:{free_ports(1)}"
    with Cluster(1) as old, idunno.connect(old.directory) as client:
        client.deploy("kept", f"image:{archive}", warm="GET /w.pt")
        old.command("snapshot", backup)
    assert not re.search("without-python|building-", engine.podman("images"))

    def weights():
        with suppress(OSError):  # it is starting
            return call("/w.pt", base=f"http://{address}/web/kept")

    new = Cluster(1)
    new.configure("n1", http=address)
    with new:
        new.down()
        new.command("restore", backup)
        new.up()
        assert until(weights, "the app").startswith("old")
        assert new.json("deploy", "kept", f"image:{archive}")["state"] == "deployed"
    assert hub.paths == ["/w.pt"]


def test_weights_of_the_build_do_not_wait_for_the_hub(client, call, project):
    baked = "RUN mkdir -p /home/app/.cache/hub/models--a--b && echo own > /home/app/.cache/eager.pt && chown -R 1000 /home\n"
    client.deploy(
        "built", write_files(project, {"Dockerfile": DOCKERFILE.replace("RUN", baked + "RUN")}), container=True
    )
    assert call() == '["own", "1"]'


def test_streamlit_needs_no_request_and_trusts_the_users_certificate(client, hub, engine, tmp_path, monkeypatch):
    told, pem, context = [], tmp_path / "hub.pem", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    request = "openssl req -x509 -nodes -subj /CN=hub -addext subjectAltName=IP:127.0.0.1"
    engine.run(*request.split(), "-keyout", tmp_path / "key", "-out", pem)
    context.load_cert_chain(pem, tmp_path / "key")
    hub.socket = context.wrap_socket(hub.socket, server_side=True)
    dockerfile = f"""FROM {web_image_with("gradio streamlit")}
ENV STREAMLIT_BROWSER_GATHER_USAGE_STATS=false STREAMLIT_SERVER_HEADLESS=true HF_HUB_DISABLE_TELEMETRY=1
WORKDIR /app
COPY . .
CMD streamlit run app.py --server.port $PORT --server.address 127.0.0.1
"""
    monkeypatch.setenv("HF_ENDPOINT", f"https://127.0.0.1:{hub.server_port}")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(pem))
    project = write_files(tmp_path / "project", {"Dockerfile": dockerfile, "app.py": PAGE})
    client.deploy("built", project, container=True, fetch=True, told=told.append)
    for name in ("top", "clicked"):
        assert f"  /root/.cache/huggingface/hub/models--org--{name}/ (1.2 MB)" in told
    assert not any(re.search(r"as on a worker|\.pem|to its end", line) for line in told), told


@pytest.mark.parametrize("own", ["", "page.example"])
def test_streamlit_is_given_an_address_for_the_fetch_so_that_it_looks_up_none(client, project, own):
    name = "STREAMLIT_BROWSER_SERVER_ADDRESS"
    app = APP.replace(
        "# more", f"assert 'HF_HUB_OFFLINE' in os.environ or os.environ[{name!r}] == {own or 'localhost'!r}"
    )
    write_files(project, {"app.py": app, "Dockerfile": DOCKERFILE + (own and f"\nENV {name}={own}\n")})
    client.deploy("built", project, container=True, fetch=True)


def test_a_variable_with_lines_reaches_the_app_and_not_the_engine(client, project):
    write_files(project, {"app.py": APP.replace("# more", r"assert os.environ['CONTAINERS_CONF'] == 'a\nb'")})
    client.deploy("built", project, container=True, fetch=True, env={"CONTAINERS_CONF": "a\nb"})


def test_a_download_at_every_start_is_skipped(client, call, hub, project, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    told, always = [], f"urllib.request.urlretrieve('{os.environ['HF_ENDPOINT']}/a.pt', 'lazy.pt')"
    write_files(project, {"app.py": APP.replace("# more", always)})
    client.deploy("built", project, container=True, warm=WARM, told=told.append)
    assert not any(re.search("as on a worker|_idunno", line) for line in told), told
    assert (call("/lazy", b"photo"), hub.paths) == ('"old"', ["/eager.pt", "/a.pt"])
    assert not list(tmp_path.glob("[0-9]*")), "Podman's copies of the weights are left"


def test_a_port_in_use_and_a_here_document_stop_no_deploy(client, call, hub, project):
    app = APP.replace('int(os.environ["PORT"])', 'int(open("/port").read())')
    steps = f"ARG AT={hub.server_port}\nEXPOSE $AT\nRUN python - <<EOF\nfrom io import *\nopen('/port', 'w').write('$AT')\nEOF\n"
    write_files(project, {"app.py": app, "Dockerfile": DOCKERFILE.replace("RUN", f"{steps}RUN")})
    client.deploy("built", project, container=True, warm=WARM)
    assert call("/lazy", b"photo") == '"old"'
