# pip skips an index page that it cannot fetch, and takes the package from another index, or goes
# back to an older release. The real pip runs here against two indexes on loopback.
from __future__ import annotations

import contextlib
import html
import http.server
import json
import threading
from types import SimpleNamespace

import pytest

from idunno.base.errors import ModelFailed
from idunno.models.findings import findings_of
from idunno.models.requirements.python_choice import PythonChoice
from idunno.worker.environments.pip_process import is_absent
from idunno.worker.hosting.model_code import Unresolvable
from tests.integration.worker.support import Store, installed, worker
from tests.support.samples.wheels import wheel
from tests.support.seeds import cases


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, faults = self.server.folder / self.path.strip("/"), self.server.faults.get(self.path)
        if faults:
            faults.pop(0)(self)
        elif path.is_dir():
            self.respond(200, "".join(f'<a href="{one.name}"></a>' for one in sorted(path.iterdir())).encode())
        elif path.exists():
            self.respond(200, path.read_bytes())
        else:
            self.respond(404)

    def respond(self, status, body=b"", *, kind="text/html", missing=0):
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body) + missing))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(folder):
    """An index. Its `faults` handle the next requests for a path, one each."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.folder, server.faults = folder, {}
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def indexes(tmp_path):
    """The private index has top 1.0, and top 2.0, which needs low. The public one has a top 0.1."""
    wheel(tmp_path / "private" / "top", "top", "1.0")
    wheel(tmp_path / "private" / "top", "top", "2.0", "low")
    wheel(tmp_path / "private" / "low", "low", "1.0")
    wheel(tmp_path / "public" / "top", "top", "0.1")
    store = Store()
    with serving(tmp_path / "private") as private, serving(tmp_path / "public") as public:

        async def versions(requirements=b"top", **settings):
            settings["PIP_INDEX_URL"] = f"http://me:hunter2@127.0.0.1:{private.server_port}"
            settings["PIP_EXTRA_INDEX_URL"] = f"http://127.0.0.1:{public.server_port}"
            files = [store.file("requirements.txt", requirements)]
            names = await installed(worker(tmp_path / "n1", store, **settings), files)
            return [name.removesuffix(".dist-info") for name in names if name.endswith(".dist-info")]

        yield SimpleNamespace(private=private, store=store, versions=versions)


def status(code):
    return lambda handler: handler.respond(code)


FAULTS = {
    "503": ("/top/", status(503)),
    "504 for a dependency": ("/low/", status(504)),
    "401": ("/top/", status(401)),
    "403": ("/top/", status(403)),
    "closed connection": ("/top/", lambda handler: None),
    "timeout": ("/top/", lambda handler: handler.rfile.read(1)),  # until pip closes the connection
    "no index page": ("/top/", lambda handler: handler.respond(200, b"back soon", kind="text/plain")),
    "truncated page": ("/top/", lambda h: h.respond(200, b'<a href="top-1.0-py3-none-any.whl"></a>', missing=39)),
}
SIMILAR = ("503", "403")  # to 504 and 401


@pytest.mark.slow
@pytest.mark.parametrize("fault", cases([one for one in FAULTS if one not in SIMILAR], SIMILAR))
async def test_nothing_is_stored_if_an_index_page_fails(indexes, fault):
    path, respond = FAULTS[fault]
    indexes.private.faults[path] = [respond] * 2  # after a 401, pip sends the password again
    with pytest.raises(ModelFailed) as caught:
        await indexes.versions(PIP_RETRIES="0", PIP_TIMEOUT="0.3" if fault == "timeout" else "30")
    assert not indexes.store.named
    assert len(indexes.private.faults[path]) < 2
    assert not isinstance(caught.value, Unresolvable)  # another worker may reach it
    assert "hunter2" not in str(caught.value)
    assert fault == "truncated page" or f"127.0.0.1:{indexes.private.server_port}{path}" in str(caught.value)


def page(form, limits):
    """With the Requires-Python of each file."""
    if form == "html":
        links = (f'<a href="{file}" data-requires-python="{html.escape(limit)}"></a>' for file, limit in limits.items())
        return lambda handler: handler.respond(200, "".join(links).encode())
    files = [{"url": file, "requires-python": limit} for file, limit in limits.items()]
    body = json.dumps({"files": files}).encode()
    return lambda handler: handler.respond(200, body, kind="application/vnd.pypi.simple.v1+json")


@pytest.mark.slow
@pytest.mark.parametrize("form", ["html", "json"])
async def test_the_pages_of_an_index_show_which_python_has_the_pins(indexes, form):
    indexes.private.faults["/top/"] = [page(form, {"top-3.0-cp312-none-any.whl": "", "top-3.0-cp313-none-any.whl": ""})]
    indexes.private.faults["/low/"] = [page(form, {"low-3.0-py3-none-any.whl": "<3.13"})]
    with pytest.raises(Unresolvable, match=r"--python 3\.12") as caught:
        await indexes.versions(PythonChoice.given("3.14").written_into(b"top==3.0\nlow==3.0"))
    assert [one.remedy.python for one in findings_of(caught.value)] == ["3.12"]


@pytest.mark.slow
async def test_a_request_is_retried_and_a_404_of_one_index_is_no_failure(indexes):
    indexes.private.faults.update({"/top/": [status(503)], "/low/": [lambda handler: None]})
    assert await indexes.versions() == ["low-1.0", "top-2.0"]


@pytest.mark.slow
async def test_stored_versions_stay_until_the_requirements_change(indexes):
    indexes.private.faults["/top/"] = [status(404)]
    assert await indexes.versions() == await indexes.versions() == ["top-0.1"]
    assert await indexes.versions(b"top  # again") == ["low-1.0", "top-2.0"]


@pytest.mark.parametrize(
    ("code", "url", "server", "expected"),
    [
        (404, "https://index.invalid/a/", "nginx", True),
        (403, "https://index.invalid/a/", "nginx", False),
        (403, "https://index.invalid/a/", "AmazonS3", True),
        (503, "https://index.invalid/a/", "AmazonS3", False),
        (403, "https://download.pytorch.org/whl/cpu/a/", "", True),
    ],
)
def test_some_indexes_respond_with_403_for_a_package_that_they_lack(code, url, server, expected):
    assert is_absent(SimpleNamespace(status_code=code, url=url, headers={"Server": server})) == expected
