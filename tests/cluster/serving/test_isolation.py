# Concurrent clients of a real node get their own responses, and slow models get their time.
from __future__ import annotations

import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed
from tests.cluster.harness import Cluster
from tests.cluster.serving.support import post
from tests.support.python_models import write
from tests.support.samples.table_models import MODELS, deterministic, source

pytestmark = pytest.mark.cluster

CLIENTS, REQUESTS = 8, 48
SLEEPS = """
    import time
    def predict(batch):
        time.sleep(batch.max() if batch.max() % 1 == 0.5 else 0)
        return batch[:, 0]
"""


@pytest.fixture(scope="module")
def node():
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        yield client, cluster.members()[0]["http"]


def random_request(rng):
    def row():
        x = rng.choice([None, rng.randrange(10), rng.random(), 2000.0 if rng.random() < 0.1 else 1])
        cells = {"shop": rng.choice([7, 8, 9, None]), "x": x}
        return cells if rng.random() < 0.9 else {"shop": 7}

    return [row() for _ in range(rng.choice([1, 1, 1, 2, 5, 20]))]


@pytest.mark.parametrize("name", MODELS)
def test_concurrent_clients_get_what_each_request_gets_alone(node, tmp_path, name):
    client, address = node
    client.deploy(name, write(tmp_path, {"model.py": source(name), "model.toml": MODELS[name].toml}))
    rng = random.Random(name)
    requests = [random_request(rng) for _ in range(REQUESTS)]

    def ask(request):
        response = post(address, f"/models/{name}", request)
        return deterministic(response.get("outputs") or response["code"])

    with ThreadPoolExecutor(CLIENTS) as pool:
        together = list(pool.map(ask, requests))
    assert together == list(map(ask, requests))
    assert sum(isinstance(response, list) for response in together) > REQUESTS * 0.8
    client.undeploy(name)


def test_model_toml_sets_how_long_a_call_may_take(node, tmp_path):
    client, address = node
    client.deploy(
        "slow", write(tmp_path, {"model.py": SLEEPS, "model.toml": "timeout = 2\nbatch = false\nshape = [1]"})
    )
    assert client.predict("slow", [[0.5]] * 5).outputs == [0.5] * 5  # it is for each call

    def infer(seconds, timeout_s):
        tensor = {"name": "x", "datatype": "FP64", "shape": [1, 1], "data": [seconds]}
        return post(
            address, "/v2/models/slow/infer", {"parameters": {"timeout": timeout_s * 10**6}, "inputs": [tensor]}
        )

    assert "parameters" not in infer(1, timeout_s=2)
    assert "model.toml" in infer(1, timeout_s=600)["parameters"]["warning"]
    error = infer(500.5, timeout_s=600)["error"]
    assert "2 s" in error
    assert "model.toml" in error
    assert client.predict("slow", [1]).outputs == [1]


def test_settings_override_the_timeouts_of_model_toml_until_they_are_unset(node, tmp_path):
    client, address = node
    toml = "timeout = 0.3\nload_timeout = 0.01\nbatch = false\nshape = [1]"
    with pytest.raises(InvalidArgument, match="load timeout"):
        client.set_config("set", load_timeout="2h")
    client.set_config("set", load_timeout="15m", request_timeout=90)
    client.deploy("set", write(tmp_path, {"model.py": SLEEPS, "model.toml": toml}))

    def infer(seconds):
        tensor = {"name": "x", "datatype": "FP64", "shape": [1, 1], "data": [seconds]}
        return post(address, "/v2/models/set/infer", {"parameters": {"timeout": 600 * 10**6}, "inputs": [tensor]})

    assert "90 s" in infer(0.5)["parameters"]["warning"]
    client.set_config("set", unset=["request-timeout"])
    assert re.search(r"0\.3 s.*idunno config set --request-timeout", infer(500.5)["error"])
    client.undeploy("set")


def test_model_toml_sets_how_long_loading_may_take(node, tmp_path):
    files = {"model.py": "import time\ntime.sleep(100)\npredict = len", "model.toml": "load_timeout = 0.5"}
    with pytest.raises(ModelFailed, match=r"0\.5 s.*load_timeout"):
        node[0].deploy("late", write(tmp_path, files))


def test_a_process_that_hangs_on_synthetic_rows_is_replaced_and_never_serves(node, tmp_path):
    code = """
        SEEN = []
        def predict(batch):
            SEEN.append(batch[0, 0])
            while batch[0, 0] != 7:
                pass
            return [len(SEEN)]
    """
    node[0].deploy("hangs", write(tmp_path, {"model.py": code, "model.toml": "timeout = 1\nshape = [1]"}))
    assert node[0].predict("hangs", [7]).outputs == [1]
