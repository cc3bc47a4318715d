# One suite for every way to get a prediction, at the node that has the model's process and at one
# that does not. Streams, too.
from __future__ import annotations

import http.client
import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count, islice

import pytest

import idunno
from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed, NotFound
from tests.cluster.harness import Cluster, until
from tests.cluster.serving import transports
from tests.cluster.serving.transports import PREDICTIONS, STREAMS, Node

pytestmark = pytest.mark.cluster

SUM = """
import os, sys
def predict(batch):
    if (batch == 666).any():
        raise ValueError("unlucky number")
    if (batch == 999).any():
        print("secret of another user", file=sys.stderr, flush=True)
        os._exit(3)
    return FACTOR * batch.sum(axis=1)
"""
SUM_TOML = 'batch = true\n[[inputs]]\nname = "x"\ntype = "float64"\nshape = [2]\n'
COUNTER = """
import itertools, os
states = {}
def predict(batch: list[dict]):
    return [states.get(row.get("id")) for row in batch]
def stream(query):
    state = states[query.get("id")] = {"produced": 0, "closed": False}
    try:
        for number in itertools.islice(itertools.count(), query.get("chunks")):
            if number == query.get("raise_at"):
                raise ValueError("out of words")
            if number == query.get("exit_at"):
                os._exit(3)
            state["produced"] += 1
            yield [query.get("id"), number, "\\n" * query.get("padding", 1)]
    finally:
        state["closed"] = True
"""
NUMBERS = count(1000)


class Served(Cluster):
    def deploy(self, model, source, settings=""):
        folder = self.directory / "models" / model
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "model.py").write_text(source)
        (folder / "model.toml").write_text(settings)
        self.by_name["n1"].client.deploy(model, folder, workers=1)

    def node(self, place, model):
        (holder,) = next(info.workers for info in self.by_name["n1"].client.models() if info.model == model)
        return next(node for name, node in self.by_name.items() if (name == holder.node) == (place == "local"))


@pytest.fixture(scope="module")
def cluster():
    cluster, addresses = Served(2), {}
    for at, name in enumerate(cluster.names()):
        own, grpc = addresses[name] = [f"127.0.0.1:{cluster.port + 2 + 2 * at + one}" for one in (0, 1)]
        cluster.configure(name, http=[own, f"grpc@{grpc}"], slots=1, drain_s=1)  # one test's stream never ends
    with cluster, ExitStack() as clients:
        cluster.by_name = {
            name: Node(*addresses[name], clients.enter_context(idunno.connect(str(cluster.directory / name))))
            for name in cluster.names()
        }
        cluster.deploy("sum", f"FACTOR = 1\n{SUM}", SUM_TOML)
        cluster.deploy("counter", COUNTER)
        cluster.look("app", "set", "sum-app", "sum")
        yield cluster


def by_name(function):
    return function.__name__


everywhere = pytest.mark.parametrize("place", ["local", "remote"])
each_prediction = pytest.mark.parametrize("predict", PREDICTIONS, ids=by_name)
each_stream = pytest.mark.parametrize("stream", STREAMS, ids=by_name)


def successes(node, model):
    with closing(http.client.HTTPConnection(node.http, timeout=60)) as connection:
        connection.request("GET", f"/v2/models/{model}/stats")
        return json.loads(connection.getresponse().read())["model_stats"][0]["inference_stats"]["success"]["count"]


# -- predictions -----------------------------------------------------------------------------------


@everywhere
@each_prediction
def test_concurrent_requests_each_get_their_own_outputs(cluster, place, predict):
    node, firsts = cluster.node(place, "sum"), list(islice(NUMBERS, 8))
    with ThreadPoolExecutor(4) as clients:
        found = clients.map(lambda first: predict(node, "sum", [[first, 1], [first, 0.5]]), firsts)
    assert list(found) == [[first + 1, first + 0.5] for first in firsts]


@everywhere
@each_prediction
def test_errors_have_the_same_codes(cluster, place, predict):
    node = cluster.node(place, "sum")
    with pytest.raises(NotFound):
        predict(node, "nothing", [[1, 2]])
    with pytest.raises(InvalidArgument):
        predict(node, "sum", [[1, 2, next(NUMBERS)]])
    with pytest.raises(ModelFailed, match=r"row 1: .*unlucky number"):
        predict(node, "sum", [[1, next(NUMBERS)], [666, 0]])


@each_prediction
def test_a_request_is_counted_once_where_it_arrived(cluster, predict):
    node, other = cluster.node("remote", "sum"), cluster.node("local", "sum")
    before = successes(node, "sum"), successes(other, "sum")
    predict(node, "sum", [[next(NUMBERS), 0]])
    own = predict not in (transports.application, transports.application_from_python)  # these count for it
    assert (successes(node, "sum"), successes(other, "sum")) == (before[0] + own, before[1])


def test_a_crash_is_retried_and_its_output_is_shown_only_to_the_owner(cluster):
    node = cluster.node("remote", "sum")
    with pytest.raises(ModelFailed, match="secret of another user"):
        transports.python(node, "sum", [[999, 0]])
    with pytest.raises(ModelFailed, match="killed two processes") as refused:  # the same service remembers it
        transports.native(node, "sum", [[999, 0]])
    assert "secret" not in str(refused.value)
    assert [predict(node, "sum", [[2, 3]]) for predict in PREDICTIONS] == [[5]] * len(PREDICTIONS)


def test_a_new_version_serves_every_client_at_once(cluster):
    cluster.deploy("sum", f"FACTOR = 10\n{SUM}", SUM_TOML)
    try:
        for node in cluster.by_name.values():
            assert [predict(node, "sum", [[3, 4]]) for predict in PREDICTIONS] == [[70]] * len(PREDICTIONS)
    finally:
        node.client.rollback("sum")


# -- streams ---------------------------------------------------------------------------------------


def state(node, query):
    return transports.native(node, "counter", {"id": query["id"]})[0]


def new_query(**fields):
    return {"id": uuid.uuid4().hex, **fields}


@everywhere
@each_stream
def test_concurrent_streams_are_complete_and_in_order(cluster, place, stream):
    node, queries = cluster.node(place, "counter"), [new_query(chunks=size) for size in (0, 1, 20, 20, 20)]
    with ThreadPoolExecutor(5) as clients:
        found = list(clients.map(lambda query: list(stream(node, "counter", query)), queries))
    assert found == [[[query["id"], number, "\n"] for number in range(query["chunks"])] for query in queries]


@everywhere
@each_stream
def test_a_slow_client_holds_the_model_back_and_one_that_leaves_stops_it(cluster, place, stream):
    node, query = cluster.node(place, "counter"), new_query(padding=400_000)  # endless
    chunks = stream(node, "counter", query)
    assert [number for _, number, _ in islice(chunks, 3)] == [0, 1, 2]
    # A stream takes turns with other requests, so one that stays the same during five is paused.
    until(lambda: len({state(node, query)["produced"] for _ in range(5)}) == 1, "backpressure")
    paused = state(node, query)["produced"]
    assert paused < 40
    assert [number for _, number, _ in islice(chunks, paused + 2)] == list(range(3, paused + 5))
    chunks.close()
    until(lambda: state(node, query)["closed"], "the generator's end")


@everywhere
@each_stream
@pytest.mark.parametrize("at", [0, 2])
def test_an_exception_in_the_generator_is_an_error_after_its_chunks(cluster, place, stream, at):
    received = []
    with pytest.raises(ModelFailed, match="out of words"):
        received.extend(stream(cluster.node(place, "counter"), "counter", new_query(raise_at=at)))
    assert len(received) == at


@pytest.mark.parametrize(("place", "stream"), [("local", transports.iterator), ("remote", transports.events)])
def test_a_stream_whose_process_dies_is_not_retried_and_never_looks_complete(cluster, place, stream):
    received = []
    with pytest.raises(ModelFailed, match="exit status 3"):
        received.extend(stream(cluster.node(place, "counter"), "counter", new_query(exit_at=2)))
    assert [number for _, number, _ in received] == [0, 1]


@each_stream
def test_a_stream_takes_one_input(cluster, stream):
    with pytest.raises(InvalidArgument, match="one input"):
        list(stream(cluster.node("local", "counter"), "counter", [new_query(), new_query()]))


def test_a_model_without_a_generator_responds_as_usual(cluster):
    node = cluster.node("local", "sum")
    assert transports._post(node, "/models/sum", [1, 2], accept="text/event-stream")["outputs"] == [3]
    assert node.client.predict("sum", [1, 2], on_chunk=pytest.fail).outputs == [3]
    with pytest.raises(InvalidArgument, match="does not stream"):
        list(node.client.stream("sum", [1, 2]))


def test_the_command_prints_chunks_unless_it_is_told_not_to(cluster):
    query = json.dumps({"id": "a", "chunks": 2})
    assert cluster.look("predict", "counter", query).splitlines() == ['["a", 0, "\\n"]', '["a", 1, "\\n"]']
    assert json.loads(cluster.look("predict", "counter", query, "--no-stream")) == {"produced": 2, "closed": True}


def test_a_stream_outlasts_a_deploy_and_ends_with_an_error_when_its_node_stops(cluster):
    node = cluster.node("remote", "counter")
    chunks = transports.events(node, "counter", new_query(padding=400_000))
    next(chunks)
    cluster.deploy("counter", COUNTER + "\n# the next version\n")
    assert node.client.predict("counter", {"id": ""}).version == 2
    assert [number for _, number, _ in islice(chunks, 60)] == list(range(1, 61))
    with ThreadPoolExecutor(1) as reader:
        reading = reader.submit(lambda: sum(1 for _ in chunks))
        cluster.down()
        with pytest.raises(IdunnoError):
            reading.result(60)
