"""How a container's version starts and stops."""

import select
import socket

import pytest

from idunno.base.errors import ModelFailed
from idunno.base.sockets.link_local import NO_LOOK_UPS
from idunno.runtimes.web.common.route import fetch

FLASK = """
import flask, sys
app = flask.Flask("a")
app.get("/", endpoint="page")(lambda: '<script src="/a.js"></script>')
app.post("/predict")(lambda: ("no such customer", 404))
app.run(port=int(sys.argv[1]))
"""
NOT_HTTP = """
import socket, sys
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True: server.accept()[0].send(b"SSH-2.0")
"""


@pytest.mark.slow
def test_it_gets_only_its_variables_and_a_stop_signal(load, container):
    predictor = load(PYTHONUNBUFFERED="", A="b")
    assert container.variables == {"PORT": str(container.port), "PYTHONUNBUFFERED": "", "A": "b", **NO_LOOK_UPS}
    assert predictor.port == container.port
    predictor.web.close()
    assert container.wait(30) == 42
    assert container.ends.empty()


def test_a_long_wait_for_another_port_names_the_option(load, container, monkeypatch):
    monkeypatch.setattr("idunno.runtimes.web.container.load.LONG_WAIT_S", 0)
    assert [f"`--port {container.port}`" in one for one in load().warnings] == [True]


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_a_guessed_port_that_contradicts_expose_gets_a_warning(load, container, monkeypatch, is_confirmed):
    monkeypatch.setattr("idunno.runtimes.web.container.ports.UNLIKELY_S", 0)
    monkeypatch.setattr("idunno.runtimes.web.container.ports.LIKELY_S", 0)
    predictor = load(exposed=(80,), **({"PORT": str(container.port)} if is_confirmed else {}))
    assert predictor.port == container.port
    assert ["EXPOSE" in one for one in predictor.warnings] == ([] if is_confirmed else [True])


@pytest.mark.slow
def test_a_server_that_responds_503_is_awaited(load):
    app = load(route="", LOADING="3").web
    assert app.wait(fetch(app, "GET", "/"), 30).status == 200


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="no IPv6")
def test_a_server_on_ipv6_takes_rows(load):
    assert len(load(IPV6="1").predict([{}, {}])) == 2


@pytest.mark.parametrize(("source", "error"), [("exit(3)", "exit status 3 before"), ("", "in the foreground")])
def test_an_exit_fails_the_load(load, source, error):
    with pytest.raises(ModelFailed, match=error):
        load(("-c", source))


@pytest.mark.slow
def test_another_protocol_fails_the_load(load):
    with pytest.raises(ModelFailed, match="does not answer in plain HTTP"):
        load(("-Sc", NOT_HTTP), toml="load_timeout = 5")


@pytest.mark.slow
@pytest.mark.parametrize("route", ["/predikt", "/"])
def test_a_route_that_is_surely_missing_is_refused(load, route):
    with pytest.raises(ModelFailed, match="no POST route"):
        load(("-c", FLASK), route)


@pytest.mark.slow
def test_pages_with_absolute_links_get_a_warning(load):
    assert [".localhost" in one for one in load(("-c", FLASK)).warnings] == [True]


@pytest.mark.parametrize("has_gpus", [False, True])
def test_the_random_ports_of_an_engine_on_gpus_are_not_probed(load, container, has_gpus):
    with socket.create_server(("127.0.0.1", 0)) as of_nccl:
        of_app, container.has_gpus = container.listening, has_gpus
        container.listening = lambda: [of_nccl.getsockname(), *of_app()]
        load()
        assert bool(select.select([of_nccl], [], [], 0)[0]) != has_gpus
