"""The pages of a web app, in a browser that is signed in to the dashboard."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.cluster.harness import Cluster, free_ports

pytestmark = pytest.mark.cluster

APP = """
from flask import Flask, render_template_string, request, session

app = Flask(__name__)
app.secret_key = "test"
PAGE = '''<link rel=icon href=data:,><script src="{{ url_for('script') }}"></script>
<form method=post action="{{ url_for('predict') }}"><input name=x><button>Go</button></form>
<p id=cookies>[{{ request.cookies | join(' ') }}]</p>'''

@app.get("/")
def index():
    session["factor"] = 2
    return render_template_string(PAGE), list(request.args.items(multi=True))

@app.get("/page.js")
def script():
    return "window.hasRun = true", {"content-type": "text/javascript"}

@app.post("/predict")
def predict():
    return f"<link rel=icon href=data:,><output>{int(request.form['x']) * session['factor']}</output>"
"""
FORBIDDEN = (
    "localStorage.length",
    "document.cookie",
    "fetch('/api/snapshot')",
    "fetch('/models')",
    "navigator.serviceWorker.register('page.js')",
    "open('/').document",
)


def test_a_page_works_at_its_own_address_and_cannot_act_on_the_gateways(page, tmp_path):
    (tmp_path / "app.py").write_text(APP)
    with Cluster(1) as cluster:
        link = cluster.json("up", "--dir", str(cluster.directory), "--serve", f"web:shop@{free_ports(1)}")["dashboard"]
        own, shared = cluster.json("deploy", "shop", str(tmp_path), "--web", "app:app")["urls"]
        dashboard = f"http://{urlsplit(link).netloc}/"

        def cookies():
            found = page.call("Network.getCookies", urls=[dashboard])["cookies"]
            return {cookie["name"]: cookie["value"] for cookie in found}

        page.call("Network.clearBrowserCookies")
        page.open(link)
        signed_in, stored = cookies(), page.run("JSON.stringify(localStorage)")
        (name,) = signed_in
        overwrite = f"set-cookie={name}=x;Path=/&set-cookie=={name}=x;Path=/"

        weaker = "content-security-policy=sandbox allow-scripts allow-forms allow-same-origin"
        page.open(f'{shared}?{overwrite}&{weaker}&clear-site-data="*"', "#cookies")
        assert (page.run("[origin, hasRun]"), page.text("#cookies")) == (["null", True], "[]")
        for script in FORBIDDEN:
            assert page.run(f"(async () => {script})().then(() => false, () => true)"), script
        page.click("button")
        page.shows("shop.localhost", "body")
        assert cookies() == signed_in

        page.open(f"{own}?{overwrite}", "#cookies")
        assert page.text("#cookies") == "[]"
        assert page.run(f"fetch('{dashboard}models').then(() => false, () => true)")
        page.fill("input", "21")
        page.click("button")
        assert page.text("output") == "42"
        assert (cookies().keys(), cookies()[name]) == ({name, "session"}, signed_in[name])

        page.open(dashboard)
        assert page.run("JSON.stringify(localStorage)") == stored
        page.go("models/shop")
        page.shows(shared)
        page.shows("Drift")  # it arrives with the signature
        assert page.run("!document.querySelector('.try')"), "without a route, it takes no rows"
        page.open("about:blank", "body")
    page.complaints.clear()  # of all that the browser has blocked
