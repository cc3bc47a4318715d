"""Pages at the host names of web apps, in the browser of an admin."""

from __future__ import annotations

import pytest

from tests.cluster.harness import Cluster, free_ports

pytestmark = pytest.mark.cluster

APP = """
import html
PAGE = '''<link rel=icon href=data:,><form method=post action=/order><button>Go</button></form>
<output>{}</output><pre>{}</pre>'''
orders = []

def app(environ, start):
    if environ["PATH_INFO"] == "/order":
        orders.append(environ["REQUEST_METHOD"])
    start("200 OK", [("Content-Type", "text/html"), ("Access-Control-Allow-Origin", "*")])
    return [PAGE.format(orders, html.escape(str(environ))).encode()]
"""
UNLOAD = "/v2/repository/models/shop/unload"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder, cluster = tmp_path_factory.mktemp("app"), Cluster(1)
    (folder / "app.py").write_text(APP)
    cluster.plain, cluster.tls = free_ports(1), free_ports(1)
    cluster.configure(http=f"127.0.0.1:{cluster.plain}, 0.0.0.0:{cluster.tls}", http_names="models.idunno.test")
    with cluster:
        for name in ("shop", "blog"):
            cluster.look("config", name, "--host", f"{name}.idunno.test")
            cluster.look("deploy", name, str(folder), "--web", "app:app")
        cluster.key = cluster.json("token", "new", "--http", "boss", "--role", "admin", "--model", "*")["token"]
        yield cluster


@pytest.fixture
def page(page):
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    page.call("Network.clearBrowserCookies")
    yield page
    page.open("about:blank", "body")
    page.complaints.clear()  # of all that the browser has blocked


def sign_in(page, cluster, origin):
    page.open(f"{origin}/?{cluster.json('dashboard')['url'].partition('?')[2]}")
    assert page.call("Network.getCookies", urls=[origin])["cookies"]


def type_key(page, cluster, origin):
    """A browser uses the password in a URL only if it is asked for one, and then remembers it."""
    page.open(origin.replace("://", f"://me:{cluster.key}@"), "output")
    page.open(origin, "output")


def check_is_foreign(page, origin, path):
    """The open page can read nothing there, and its form is refused."""
    for options in ("{}", "{credentials: 'include'}", "{method: 'POST'}", "{headers: {'x-idunno-proof': '1'}}"):
        for target in ("/healthz", "/models", "/api/snapshot"):
            assert page.run(f"fetch('{origin}{target}', {options}).then(() => false, () => true)"), (target, options)
    page.run(f"document.forms[0].action = '{origin}{path}'")
    page.click("button")
    page.wait("/may not use|needs a key/.test(document.body?.textContent)")


@pytest.mark.parametrize("is_local", [True, False])
def test_a_page_cannot_call_idunnos_routes(page, cluster, is_local):
    gateway = f"http://localhost:{cluster.plain}" if is_local else f"https://models.idunno.test:{cluster.tls}"
    blog = f"http://blog.localhost:{cluster.plain}" if is_local else f"https://blog.idunno.test:{cluster.tls}"
    sign_in(page, cluster, gateway)
    type_key(page, cluster, blog)
    assert page.run("[document.cookie, localStorage.length]") == ["", 0]
    assert not any(header in page.text("pre") for header in ("HTTP_COOKIE", "HTTP_AUTHORIZATION"))
    for path in (UNLOAD, "/api/restart/shop", "/web/shop/order"):
        page.open(blog, "output")
        assert path in page.run(f"fetch('{path}', {{method: 'POST'}}).then(response => response.text())")
        check_is_foreign(page, gateway, path)
    assert {row["state"] for row in cluster.json("models")} == {"deployed"}


def test_a_typed_key_serves_only_the_pages_of_its_app(page, cluster):
    shop, blog = (f"https://{name}.idunno.test:{cluster.tls}" for name in ("shop", "blog"))
    type_key(page, cluster, shop)
    type_key(page, cluster, blog)
    page.run(f"fetch('{shop}/order', {{mode: 'no-cors', credentials: 'include'}}).catch(() => null)")
    check_is_foreign(page, shop, "/order")

    page.open(blog, "output")
    page.run(f"location = '{shop}'")
    page.shows("shop.idunno.test", "pre")
    assert page.text("output") == "[]"
    page.click("button")
    page.shows("['POST']", "output")

    cluster.look("config", "shop", "--unset", "host")
    assert "saved key" in page.run(f"fetch('{UNLOAD}', {{method: 'POST'}}).then(response => response.text())")
