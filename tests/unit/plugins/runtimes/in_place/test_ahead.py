"""Boosters whose trees are read at load."""

import numpy as np
import pytest

from idunno.plugins.runtimes.compiled import hooks
from idunno.plugins.runtimes.compiled.model import Compiler
from idunno.plugins.runtimes.in_place import ahead
from idunno.plugins.runtimes.in_place.accelerator import Accelerator
from idunno.sandbox.child.after_import import after_import
from tests.support.samples.compiled_models import make

ROWS = np.random.default_rng(0).normal(size=(60, 3))


@pytest.fixture(params=["LGBMRegressor", "XGBRegressor"])
def model(request, monkeypatch):
    after_import(hooks.patches())
    model = make(request.param).fit(ROWS, ROWS[:, 0])
    monkeypatch.setattr(ahead.gc, "get_objects", lambda: [ROWS, make(request.param), model])
    monkeypatch.setattr(hooks, "accelerator", Accelerator(pytest.fail, lambda parts: None, eager=True))
    hooks.accelerator.read_boosters()
    return model


def assert_is_compiled(model):
    with hooks.bypassed():
        expected = model.predict(ROWS)
    assert model.predict(ROWS).tobytes() == expected.tobytes()
    assert any(part.compiled_calls for part in hooks.accelerator.usage.parts())


def test_the_first_call_does_not_read_them_again(model, monkeypatch):
    monkeypatch.delattr(Compiler, "steps")
    assert_is_compiled(model)


def test_a_model_that_is_fitted_again_gets_its_new_trees(model):
    assert_is_compiled(model.fit(ROWS, ROWS[:, 1]))
