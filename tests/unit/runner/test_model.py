# The Model interface: callers share no state, and a model loads in any process.
import json
import math
import subprocess
import sys
from types import SimpleNamespace

import numpy as np
import pytest
import xgboost

from idunno.base.errors import DeadlineExceeded, ModelFailed
from idunno.inputs.common.rows import Bad
from idunno.ipc.calls import Poll, decode_progress
from idunno.ipc.calls import encode as encode_poll
from idunno.ipc.inference import BodyRequest, StreamRequest
from idunno.models.kinds.interface import Setup
from idunno.models.options import Options, encode
from idunno.models.signature import Parameter, TensorSpec
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Model, Results
from idunno.runner.load import adapt
from idunno.runner.signatures.inferred import infer_signature
from tests.support.python_models import Process, serve  # noqa: F401 - a fixture
from tests.support.samples.onnx_graphs import answers
from tests.support.worker import add_one

TAGGING = """
def predict(batch: list[str], *, tags: list[str] = ["none"]):
    tag = tags.pop()  # it modifies its argument
    return [f"{tag}:{text}" for text in batch]

def stream(text: str, *, tags: list[str] = ["none"]):
    while True:
        yield f"{tags[0]}:{text}"
"""


def test_interleaved_callers_and_a_job_each_get_their_own_parameters(serve, monkeypatch):  # noqa: F811
    served = serve(TAGGING, "batch = true")
    process, seen = Process(served.child.model()), []

    def request(tag):
        message = BodyRequest(1, "json", [3], False, 1e9, encode(Options({"tags": [tag]})))
        return json.loads(process.ask(message, b'"r"')[0].values[0])

    def step(stream, name, data, options=b""):
        fields = {"stream": stream, "step": name, "sequence": 0, "keep_s": 1e9, "reads_progress": True}
        message = StreamRequest(1, "json", [len(data)], False, 1e9, options=options, **fields)
        (progress,) = decode_progress(bytes(process.handler._calls.serve(message, memoryview(data))[1][0]))
        return json.loads(bytes(progress.events[0]))

    def others():
        """What the process serves before each of the job's reads and chunks."""
        arrived = len(seen) + 1
        polls = [step(stream, "next", encode_poll(Poll({stream: arrived}))) for stream in (1, 2)]
        seen.append([request("a"), *polls, request("b")])
        return False

    for stream, tag in ((1, "c"), (2, "d")):
        assert step(stream, "open", b'"s"', encode(Options({"tags": [tag]}))) == f"{tag}:s"
    tasks = served.child._tasks
    tasks.pause, tasks.in_thread = others, lambda work: others() or work()
    monkeypatch.setattr(BatchedModel, "chunk_rows", lambda self, policy: 2)
    assert served(list("uvwxyz"), params={"tags": ["job"]}) == [f"job:{text}" for text in "uvwxyz"]
    assert len(seen) > 3
    assert seen == [["a:r", "c:s", "d:s", "b:r"]] * len(seen)


class Scaled(Model):
    inputs = (TensorSpec("x", "float64", (None,), 0),)
    parameters = (Parameter("factor", "float", 2.0),)

    def run(self, rows, context):
        x = rows.rows["x"]
        if (x == 13).any():
            raise ValueError("unlucky")
        errors = {int(row): Bad("is too large") for row in np.flatnonzero(x > 1000)}
        return Results({"y": x[(x <= 1000) & (x != 77)] * context.params.get("factor", 2.0)}, errors)


def loaded(model, folder):
    adapted = adapt(model, folder)
    return BatchedModel(adapted, infer_signature("plug-in", adapted, Setup(folder, folder)))


@pytest.fixture
def scaled(tmp_path):
    return loaded(Scaled(), tmp_path)


def returning(function, folder):
    return loaded(type("Returning", (Scaled,), {"run": lambda self, rows, context: function(rows.rows["x"])})(), folder)


def test_a_model_may_reuse_its_output_array(tmp_path):
    buffer = np.zeros(1)
    model = returning(lambda x: Results({"": np.multiply(x, 2, out=buffer)}), tmp_path)
    assert answers(model, [1, 2, 3]) == [2, 4, 6]


@pytest.mark.parametrize(
    "function",
    [
        lambda x: x,
        lambda x: None,
        lambda x: Results(x),
        lambda x: Results({}),
        lambda x: Results({"": [object()] * len(x)}),
    ],
)
def test_an_invalid_result_fails_its_request_and_not_the_process(tmp_path, function):
    try:
        process = Process(returning(function, tmp_path))
    except ModelFailed as error:
        assert "bug" in str(error)  # noqa: PT017 - synthetic rows have shown it
    else:
        assert [process.outputs([[1], [2]], tensors=wanted)[0].code for wanted in (True, False)] == ["model-failed"] * 2


def test_a_timeout_in_the_models_own_code_fails_only_its_row(tmp_path):
    def run(x):
        if (x == 13).any():
            raise DeadlineExceeded("its database is slow")
        return Results({"": x})

    first, failed = answers(returning(run, tmp_path), [1, 13])
    assert (first, "database" in failed) == (1, True)


def test_a_model_with_one_method_gets_a_signature_the_check_and_parameters(scaled):
    assert ([str(spec) for spec in scaled.signature.outputs], scaled.policy.is_batched) == (["y float64[N]"], True)
    message = BodyRequest(1, "json", [9], False, 1e9, encode(Options({"factor": 3})))
    assert Process(scaled).ask(message, b"[[1],[2]]")[0].values == (b'{"y":3.0}', b'{"y":6.0}')
    (tensor,) = Process(scaled).outputs([[1], [2]], tensors=True)[0].tensors
    assert (tensor.name, np.frombuffer(tensor.data).tolist()) == ("y", [2, 4])


@pytest.mark.parametrize(("value", "word"), [(13, "ValueError: unlucky"), (2000, "too large"), (77, "for each")])
def test_a_row_that_is_raised_on_named_or_dropped_fails_alone(scaled, value, word):
    first, failed, last = answers(scaled, [1, value, 3])
    assert (first, word in failed, last) == ({"y": 2}, True, {"y": 6})


def test_outputs_with_other_keys_in_each_call_keep_their_rows(serve):  # noqa: F811
    served = serve("def predict(batch: list[str]): return {batch[0]: [len(batch[0])]}", "batch = false")
    assert served(["a", "bb", "a"]) == [{"a": 1}, {"bb": 2}, {"a": 1}]


ELSEWHERE = """
import json, os, sys
import numpy as np, onnxruntime, xgboost
from idunno.inputs.tensors.feeds import Group
from idunno.runner.load import load_model

def state():
    return dict(os.environ), os.getcwd(), list(sys.path), sys.modules["__main__"], sys.stdout, os.nice(0)

before = state()
for kind, folder in zip(("onnx", "xgboost"), sys.argv[1:]):
    model = load_model(kind, folder, 1)
    (spec,) = model.signature.inputs
    rows = Group(range(2), {spec.name: np.array([[1, 2], [3, 4]], spec.type)}, {})
    print(json.dumps(model.run(rows, model.context()).columns[""].round(1).tolist()))
assert state() == before
assert not any(name.startswith(("idunno.runner.main", "idunno.node", "idunno.worker")) for name in sys.modules)
"""


@pytest.mark.slow
def test_a_model_loads_in_a_plain_process_and_leaves_it_as_it_was(tmp_path):
    (tmp_path / "sum").mkdir()
    trees = xgboost.train({"nthread": 1}, xgboost.DMatrix([[1, 2], [3, 4]], [3, 7]), 40)
    trees.save_model(tmp_path / "sum" / "model.json")
    command = [sys.executable, "-c", ELSEWHERE, add_one(tmp_path / "add"), tmp_path / "sum"]
    printed = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    assert list(map(json.loads, printed.splitlines())) == [[[2, 3], [4, 5]], [3, 7]]


def test_a_resized_request_may_share_a_message_with_one_that_seems_sorted(serve):  # noqa: F811
    served = serve("import pandas\ndef predict(batch: pandas.DataFrame): return batch.groupby('c').a.sum().to_numpy()")
    tables = [[{"a": a, "c": c} for a, c in enumerate(colours, 1)] for colours in ("rrrbb", "rb")]
    assert Process(served.child.model())(*tables) == [[9, 6], [2, 1]]


def test_a_verdict_outlasts_the_timeout_of_its_request(tmp_path, monkeypatch):
    clock, sizes = SimpleNamespace(monotonic=lambda: 0.0), []
    monkeypatch.setattr("idunno.runner.interface.model.time", clock)

    def backwards(x):
        if (x != x.round()).any():
            raise ValueError("no synthetic rows")
        sizes.append(len(x))
        if list(x) == [42]:  # the check does not sample this row
            clock.monotonic = lambda: math.inf
        return Results({"": x[::-1]})

    process = Process(returning(backwards, tmp_path))
    assert (process([[n] for n in range(1, 50)])[0], max(sizes) > 1) == ("deadline-exceeded", True)
    clock.monotonic = lambda: 0.0
    sizes.clear()
    assert (process([[1], [2], [3]]), sizes) == ([[1, 2, 3]], [1, 1, 1])
