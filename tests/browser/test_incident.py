# A version that crashes is found, restarted and rolled back in the dashboard of a real node.
from __future__ import annotations

import json
from urllib.parse import urlsplit

import pytest

import idunno
from tests.browser.scenes import MARKUP
from tests.browser.test_real_cluster import ask, leave
from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster

SOUND = "def predict(batch: list):\n    return batch\n"
CRASHING = f"import os\ndef predict(batch: list):\n    print({MARKUP!r}, flush=True)\n    os._exit(1)\n"


def test_an_incident_is_handled_in_the_dashboard(page, tmp_path):
    with Cluster(1) as cluster:
        link = cluster.up()["dashboard"]
        address = urlsplit(link).netloc

        def predict():
            return ask(address, "/models/score", {"Content-Type": "application/json"}, b'["a"]').status

        with idunno.connect(cluster.directory / "n1") as client:
            for code in (SOUND, CRASHING):
                (tmp_path / "score.py").write_text(code)
                client.deploy("score", tmp_path / "score.py")
            until(lambda: predict() != 200 and any(one.model for one in client.status().attention), "the problem")
            until(
                lambda: any(row["error_rate"] for row in json.loads(cluster.look("top", "--json"))["requests"]),
                "errors",
            )

            for role in ("user", "reader"):
                key = {"Authorization": f"Bearer {client.new_http_key(f'other-{role}', role=role).token}"}
                for path, body in (("restart/score", b""), ("rollback/score?to=1", b""), ("models/score/log", None)):
                    assert ask(address, f"/api/{path}", key, body).status == 403, (role, path)

            page.open(link)
            page.click(".periods button")
            page.wait("document.querySelector('.day.bars .line').getAttribute('d')")
            page.click(".issue a[href*=score]")
            page.shows("score", ".model .issue")
            page.shows("%", ".health .bad")
            page.shows(MARKUP, ".printed")
            page.wait("/Restarts[1-9]/.test(document.querySelector('.health').textContent)")

            page.click("[name=rollback]")
            page.click("dialog[open] button:not(.main)")
            page.click("[name=restart]")
            page.click("dialog[open] .main")
            page.shows("Restarted on n1", ".health")
            assert client.model("score").version == 2
            page.click("[name=rollback]")
            page.click("dialog[open] .main")
            page.shows("Rolled back to version 1", ".health")
            until(lambda: predict() == 200, "a prediction")
            page.shows(" MB", ".health dl")
            page.go("audit")
            for action in ("model.restart", "model.rollback"):
                page.shows(action, ".audit")
        leave(page)
