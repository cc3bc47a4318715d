"""Gradio and Streamlit in Chromium, through the node that does not run them."""

import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
import zlib

import pytest
import requests

from tests.browser.chromium import Chromium, Page
from tests.cluster.harness import CommandFailed
from tests.containers.engine import web_image_with, write_files
from tests.support.tunnels.ports import ports_of

GRADIO = """
import pathlib, zlib
import gradio as gr

with gr.Blocks() as demo:
    file, text = gr.File(), gr.Markdown()
    file.upload(lambda path: f"sum {zlib.crc32(pathlib.Path(path).read_bytes())}", file, text)
demo.launch()
"""
STREAMLIT = """
import zlib
import streamlit as st

if file := st.file_uploader("A file"):
    st.write(f"sum {zlib.crc32(file.getvalue())}")
"""
APPS = {
    "gradio": (GRADIO, "python app.py"),
    "streamlit": (STREAMLIT, "streamlit run app.py --server.address 127.0.0.1"),
}
NO_TELEMETRY = "GRADIO_ANALYTICS_ENABLED=False STREAMLIT_BROWSER_GATHER_USAGE_STATS=false"
LINK = r"open it in a browser: (\S+)\s"


def project_of(name, folder):
    code, command = APPS[name]
    base = web_image_with("gradio streamlit")
    dockerfile = f"FROM {base}\nENV {NO_TELEMETRY}\nWORKDIR /app\nCOPY app.py .\nCMD {json.dumps(command.split())}\n"
    return str(write_files(folder / name, {"Dockerfile": dockerfile, "app.py": code}))


@pytest.fixture
def page(tmp_path):
    with Chromium(tmp_path / "chromium") as browser:
        page = Page(browser)
        page.call("Network.enable")
        page.call("Network.setBlockedURLs", urls=["https://*"])  # fonts and scripts of other sites
        yield page


def check_upload(page, url, file, size):
    file.write_bytes(os.urandom(size))
    page.open(url, "input[type=file]")
    field = page.call("Runtime.evaluate", expression="document.querySelector('input[type=file]')")["result"]
    page.call("DOM.setFileInputFiles", files=[str(file)], objectId=field["objectId"])
    page.shows(f"sum {zlib.crc32(file.read_bytes())}", "body")
    file.unlink()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", APPS)
def test_a_page_takes_an_upload(cluster, page, name, tmp_path):
    deploy, file = ("deploy", name, project_of(name, tmp_path), "--container"), tmp_path / "upload.bin"
    printed = "".join(cluster.start(*deploy).communicate())
    assert "gets one process" in printed
    assert "warning" not in printed
    check_upload(page, re.search(LINK, printed)[1], file, 1000)

    port = ports_of(cluster, name).other
    check_upload(page, f"http://{name}.localhost:{port}/", file, 70_000_000)

    cluster.command("config", name, "--host", f"{name}.idunno.test")
    key = cluster.json("token", "new", "--http", name, "--model", name)["token"]
    assert (
        requests.get(f"http://127.0.0.1:{port}/", headers={"Host": f"{name}.idunno.test"}, timeout=60).status_code
        == 401
    )
    page.open(f"http://me:{key}@{name}.idunno.test:{port}/", "body")  # as if it were typed into the prompt
    check_upload(page, f"http://{name}.idunno.test:{port}/", file, 70_000_000)

    with pytest.raises(CommandFailed, match="without `--canary`"):
        cluster.command(*deploy, "--canary", "10", timeout_s=300)
    cluster.command("undeploy", name, "--yes")


@pytest.mark.timeout(900)
def test_try_serves_a_page_until_it_is_interrupted(page, tmp_path):
    command = [sys.executable, "-m", "idunno", "try", project_of("streamlit", tmp_path), "--container"]
    screen, terminal = pty.openpty()
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal) as trial:
        os.close(terminal)
        try:
            printed = ""
            while not (link := re.search(LINK, printed)):
                assert select.select([screen], [], [], 300)[0], printed
                printed += os.read(screen, 65536).decode(errors="replace")
            check_upload(page, link[1], tmp_path / "upload.bin", 1000)
        finally:
            trial.send_signal(signal.SIGINT)
    os.close(screen)
    assert trial.returncode == 130
