"""A container's calls to another deployment."""

import pytest
import requests

from tests.cluster.harness import until
from tests.containers.engine import write_files

API = """
def app(environ, start_response):
    if environ["PATH_INFO"] == "/moved":
        start_response("307 Moved", [("Location", f"http://{environ['HTTP_HOST']}/here")])
    else:
        start_response("200 OK", [])
    print("called", environ["PATH_INFO"])
    return [b"api " + environ["PATH_INFO"].encode()]
"""
PAGE = {
    "Dockerfile": 'FROM busybox\nCOPY . /page\nWORKDIR /page\nCMD ["sh", "start"]\n',
    "start": """
chmod +x cgi-bin/call
echo -n "page after $(wget -qO- http://127.0.0.1:8000/start)" >index.html
trap 'wget -qO- http://backend:8000/stop; exit' TERM
httpd -f -p 5000 & wait
""",
    "cgi-bin/call": '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n"\nwget -qO- "http://$QUERY_STRING" 2>&1\n',
}


@pytest.mark.core
def test_links_reach_only_their_targets_from_start_to_stop(cluster, gateway, busybox, tmp_path):
    page = write_files(tmp_path / "page", PAGE)
    cluster.command("deploy", "called", str(write_files(tmp_path / "api", {"app.py": API})), "--web", "app:app")
    links = ("backend=called:8000", "own=called:5000", "called:80", "missing:80")
    cluster.command("config", "caller", *(f"--link={link}" for link in links))
    cluster.command("deploy", "caller", str(page), "--container", "--workers", "1", timeout_s=300)

    def call(url):
        return requests.get(f"{gateway}/web/caller/cgi-bin/call?{url}", timeout=60).text

    for address in ("backend:8000", "localhost:8000", "own:5000", "called"):
        assert call(f"{address}/moved") == "api /here"
    assert call("localhost:5000") == "page after api /start"
    assert "503" in call("missing")
    assert "refused" not in cluster.command("logs", "--model", "caller")
    assert "Connection refused" in call("localhost:80")  # two targets have that port
    assert "Connection refused" in call("backend:80")
    assert "bad address" in call("other.test:8000")
    cluster.command("undeploy", "caller", "--yes")
    until(lambda: "called /stop" in cluster.command("logs", "--model", "called"), "the call at its stop")
    cluster.command("undeploy", "called", "--yes")


@pytest.mark.lengthy
def test_a_link_wakes_its_target_and_outwaits_a_load_that_is_longer_than_its_timeout(
    cluster, gateway, busybox, tmp_path
):
    api = write_files(tmp_path / "api", {"app.py": "import time\ntime.sleep(4)\n" + API})
    page = write_files(tmp_path / "page", PAGE)
    cluster.command("config", "sleeper", "--sleep-after", "1s", "--request-timeout", "2")
    cluster.command("deploy", "sleeper", str(api), "--web", "app:app")
    cluster.command("config", "waker", "--sleep-after", "1s", "--link", "backend=sleeper:8000")
    cluster.command("deploy", "waker", str(page), "--container", timeout_s=300)

    def are_asleep():
        return {"sleeper", "waker"} <= {row["model"] for row in cluster.json("models") if row["asleep"]}

    until(are_asleep, "the sleep of both", timeout_s=60)
    assert requests.get(f"{gateway}/web/waker/", timeout=60).text == "page after api /start"
    until(are_asleep, "their next sleep", timeout_s=60)
    for name in ("waker", "sleeper"):
        cluster.command("undeploy", name, "--yes")
