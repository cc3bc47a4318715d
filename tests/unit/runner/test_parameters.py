# Parameters and /invocations in the model's process.
from __future__ import annotations

import dataclasses
import json

import pytest
from msgspec.structs import replace

from idunno.base.causes.cause import Why
from idunno.ipc.inference import BodyRequest
from idunno.models import invocations
from idunno.models.kinds.interface import Invoked
from idunno.models.options import Options, encode
from idunno.runner.batching.batched_model import BatchedModel
from tests.support.python_models import Process, serve  # noqa: F401 - a fixture

CODE = "def predict(batch: list[str], hidden=0, *, k: int = 3): return [f'{text}:{k!r}' for text in batch]"


def ask(model, *bodies, **chosen):
    request = BodyRequest(1, "json", list(map(len, bodies)), False, 1e12, encode(Options(**chosen)))
    return Process(model).ask(request, b"".join(bodies))


def test_a_version_of_an_earlier_release_takes_its_parameters(serve):  # noqa: F811
    model = serve(CODE).child.model()
    model = BatchedModel(model.inner, replace(model.signature, parameters=(), has_all_parameters=False))
    (found,) = ask(model, b'"a"', offered={"k": "5", "hidden": 1})
    assert (found.values, found.note) == ((b'"a:5"',), "ignored the parameter hidden: the model takes k")
    assert "no parameter hidden" in str(ask(model, b'"a"', params={"hidden": 1})[0])
    left, plain = ask(model, b'{"text": "a", "k": 5}', b'"a"')
    assert ("cannot be read from this body" in str(left), plain.values) == (True, (b'"a:3"',))


def test_a_model_with_a_required_parameter_deploys_and_needs_it(serve):  # noqa: F811
    served = serve("def predict(batch: list[str], *, n: int): return [text * n for text in batch]")
    assert served(["a", "b"], params={"n": "2"}) == ["aa", "bb"]
    with pytest.raises(ValueError, match="needs the parameter n"):
        served(["a"])


def test_model_toml_lists_only_arguments_that_exist(serve):  # noqa: F811
    with pytest.raises(ValueError, match="parameters names typo, which the model does not take"):
        serve(CODE, 'parameters = ["hidden", "typo"]')


def test_each_invocation_has_its_own_outcome(serve):  # noqa: F811
    def invoke(content, content_type, params):
        if content == b"bad":
            return Invoked(400, "generic", "BAD_REQUEST", KeyError("x"))
        if content == b"down":
            raise ConnectionError
        return Invoked(200, json.dumps([content.decode(), content_type, params]), parameters=("k", "z"))

    model = serve(CODE).child.model()
    model.inner.predictor = dataclasses.replace(model.inner.predictor, invoke=invoke)
    bad, down, good = ask(model, b"bad", b"down", b"good", invocation="text/csv", offered={"k": "5"})
    assert invocations.decode_error(bad) == (400, "BAD_REQUEST", "KeyError: 'x'")
    assert (bad.cause.kind, down.cause.kind) == ("", Why.ENVIRONMENT)
    assert json.loads(invocations.decode_response(good.values[0])) == ["good", "text/csv", {"k": 5}]
    assert good.note.startswith("ignored the parameter z")
