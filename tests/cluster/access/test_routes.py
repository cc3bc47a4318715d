"""Every HTTP route of every protocol with every role, on a node that holds one user's secrets.

The routes come from the server itself, so a new one is visited too. One that shows anything
private fails until PRIVATE has it.
"""

from __future__ import annotations

import http.client
import json
import re
import zipfile
from contextlib import ExitStack, closing, suppress

import pytest

import idunno
from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.gateway.control.messages import Address
from idunno.gateway.server import HttpServer
from idunno.plugins.protocols.hydro.routes import id_of
from idunno.plugins.protocols.registry import PROTOCOLS
from tests.cluster.harness import Cluster, CommandFailed, free_ports, until
from tests.cluster.users import log_in
from tests.support.fake_models import FakeNode, FakePredictions

pytestmark = pytest.mark.cluster

MARK = "Zq7private"
FILES = {
    "good.py": f"KEY = '{MARK}'\ndef predict(batch: list[str]):\n    print(batch)\n    return batch\n",
    "broken.py": "import os\nraise RuntimeError(os.environ['PASSWORD'])\ndef predict(batch): ...\n",
    "shop.py": "from flask import Flask\napp = Flask(__name__)\n@app.get('/')\ndef index():\n    return 'hi'\n",
    "rows.jsonl": f'"{MARK}"\n',
}
OF_MODELS = {
    "GET /models",
    "GET /models/{model}",
    "GET /api/snapshot",
    "GET /api/events",
    "GET /api/models/{model}/log",
    "GET /api/models/{model}/settings",
    "POST /v2/repository/index",
    "GET /api/v1/models/{name}",
    "GET /api/v1/modelService",
    "GET /api/v1/modelService/{key}",
    "GET /api/v1/modelService/fetchByModelId/{key}",
    "POST /api/v1/model/build",
    "POST /api/v1/model/buildByName",
}
OF_JOBS = {"GET /api/jobs/{job}", "GET /api/jobs/{job}/results"}
PRIVATE = {
    **dict.fromkeys(("nobody", "reader", "bob"), frozenset()),
    "cy": OF_MODELS,
    "ada": OF_MODELS | OF_JOBS,
    "admin": OF_MODELS | OF_JOBS | {"GET /api/logs"},
}
"""The routes at which each caller gets private text. ada owns it all, and cy co-owns her models."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster, folder = Cluster(1, real_children=True), tmp_path_factory.mktemp("ada")
    first = free_ports(len(PROTOCOLS) + 1)
    cluster.ports = {protocol: first + number for number, protocol in enumerate(("", *PROTOCOLS))}
    cluster.configure(http=[f"{name}@127.0.0.1:{port}".removeprefix("@") for name, port in cluster.ports.items()])
    for name, text in FILES.items():
        (folder / name).write_text(text)
    with cluster, ExitStack() as stack:
        cluster.users = {name: stack.enter_context(log_in(cluster, name)) for name in ("ada", "bob", "cy")}
        ada, cluster.admin = cluster.users["ada"], stack.enter_context(idunno.connect(cluster.directory / "n1"))
        ada.deploy("site", folder / "shop.py")
        ada.deploy("good", folder / "good.py", env={"PASSWORD": MARK})
        with suppress(IdunnoError):
            ada.deploy("broken", folder / "broken.py", env={"PASSWORD": MARK})
        cluster.job = ada.infer("good", folder / "rows.jsonl").id
        ada.wait(cluster.job)
        cluster.keys = {name: user.new_http_key(name).token for name, user in cluster.users.items()}
        cluster.keys |= {role: cluster.admin.new_http_key(role, role=role).token for role in ("reader", "admin")}
        for model in ("site", "good", "broken"):
            cluster.look("owner", "share", model, "--with", "cy")
        yield cluster


def send(cluster, line, key="", body=None, protocol=""):
    """The status and all of the response. Without a key, it is not the node's own OS user."""
    headers = {"authorization": f"Bearer {key}"} if key else {"via": "1.1 another user"}
    with closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[protocol], timeout=60)) as connection:
        connection.request(*line.split(), body and json.dumps(body), headers)
        response = connection.getresponse()
        is_endless = response.headers["content-type"] == "text/event-stream"
        content = response.readline() if is_endless else response.read()
        return response.status, f"{response.headers}{content.decode(errors='replace')}"


def routes_of(protocol):
    backend = FakePredictions()
    routes = HttpServer(backend, address=Address(protocol), connect=FakeNode(backend).connect).routes
    return {(route.method.replace("ANY", "GET"), route.path): route.role for route in routes}


def shows_private_text(cluster, caller, protocol, method, path):
    for model in ("good", "broken"):
        names = {"model": model, "name": model, "key": id_of(model), "job": cluster.job, "version": 1}
        target = re.sub(r"\{(\w+)\}", lambda found, names=names: str(names.get(found[1], "x")), path)
        body = None if method == "GET" else {"model": model, "modelName": model, "model_name": model}
        if MARK in send(cluster, f"{method} {target}", cluster.keys.get(caller, ""), body, protocol)[1]:
            return True
    return False


@pytest.mark.parametrize("caller", PRIVATE)
def test_each_route_shows_private_text_only_to_owners_and_admins(cluster, caller):
    shown = {
        f"{method} {path}"
        for protocol in cluster.ports
        for (method, path), role in routes_of(protocol).items()
        if method == "GET" or role.value == "reader" or not PRIVATE[caller]  # an owner's changes would succeed
        if shows_private_text(cluster, caller, protocol, method, path)
    }
    assert shown == PRIVATE[caller]


def opens(cluster, key):
    return send(cluster, "GET /web/site/", key)[0] == 200


def test_a_key_opens_anothers_app_only_if_an_admin_has_named_it(cluster):
    bob, admin = cluster.users["bob"], cluster.admin
    assert [name for name, key in cluster.keys.items() if opens(cluster, key)] == ["ada", "cy"]
    assert [opens(cluster, admin.new_http_key("bob", models=one).token) for one in ("site", "*", "x")] == [1, 1, 0]
    with pytest.raises(PermissionDenied):
        bob.new_http_key("bob", models="site")
    widest = bob.new_http_key("bob", allow=["predict", "metrics", "feedback"], models="*").token
    assert not opens(cluster, widest)
    assert send(cluster, "POST /models/good", widest, ["text"])[0] == 200
    assert send(cluster, "GET /models/good/accuracy", widest)[0] == 403
    cluster.look("owner", "unshare", "site", "--with", "cy")
    until(lambda: not opens(cluster, cluster.keys["cy"]), "the end of the share")


def test_users_see_and_revoke_only_their_own_keys(cluster):
    ada, bob = cluster.users["ada"], cluster.users["bob"]
    key = ada.new_http_key("ada")
    assert {row.user for row in bob.tokens()} == {"bob"}
    with pytest.raises(PermissionDenied):
        bob.revoke_token(key.id)
    ada.revoke_token(key.id)
    assert send(cluster, "GET /models", key.token)[0] == 401


def test_a_repeated_revocation_does_not_free_the_name(cluster):
    cluster.admin.new_http_key("dan")
    assert [cluster.admin.revoke_user("dan").changed for _ in range(2)] == [True, False]
    with pytest.raises(CommandFailed):
        log_in(cluster, "dan")


def test_a_dump_has_no_value_of_a_variable(cluster, tmp_path):
    cluster.admin.dump(tmp_path / "dump.zip")
    with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
        assert b"broken" in dump.read("n1/machine.snapshot")
        assert [name for name in dump.namelist() if MARK.encode() in dump.read(name)] == []
