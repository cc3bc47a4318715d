# Loads TensorFlow SavedModels and Keras models.
from __future__ import annotations

import os
from collections.abc import Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from idunno.plugins.runtimes.interface import TEXT, ModelFailed, Predictor, Setup, TensorSpec
from idunno.plugins.runtimes.interface.loading import enter
from idunno.plugins.runtimes.tensorflow.find import keras_version

DEFAULT_SIGNATURE: Final = "serving_default"


def load_saved_model(setup: Setup) -> Predictor:
    import tensorflow

    model = tensorflow.saved_model.load(str(setup.entry))
    names = [name for name in model.signatures if not name.startswith("__")]
    name = setup.api or (names[0] if len(names) == 1 else DEFAULT_SIGNATURE)
    if name not in names:
        how = (
            f"select one of {', '.join(names)} with --api" if names else "save it with `signatures`, or by model.export"
        )
        raise ModelFailed(f"the model has no signature {name}: {how}")
    _, inputs = model.signatures[name].structured_input_signature

    def predict(batch: Mapping[str, Any]) -> Any:
        # Through `model`: a signature alone does not keep its variables.
        given = {
            key: tensorflow.constant(array, inputs[key].dtype)
            for key, array in zip(inputs, batch.values(), strict=True)
        }
        outputs = {key: _array(tensor) for key, tensor in sorted(model.signatures[name](**given).items())}
        return outputs if len(outputs) > 1 else outputs.popitem()[1]

    shapes = {key: None if spec.shape.rank is None else spec.shape.as_list() for key, spec in inputs.items()}
    specs = [_spec(key, spec.dtype.name, shapes[key]) for key, spec in inputs.items()]
    return Predictor(predict, "arrays", specs, is_graph=True)


def _array(tensor: Any) -> Any:
    """TensorFlow has strings as bytes."""
    import numpy

    array = numpy.asarray(tensor)
    return numpy.char.decode(array.astype(bytes), errors="replace") if array.dtype.kind in "OS" else array


def load_keras(setup: Setup) -> Predictor:
    if find_spec("tf_keras") and keras_version(setup.entry).startswith("2."):
        os.environ["TF_USE_LEGACY_KERAS"] = "1"  # for layers that are built on tensorflow.keras
        keras = import_module("tf_keras")
    else:
        keras = import_module("keras")
    enter(setup.folder)  # for modules with the user's own layers
    model = keras.models.load_model(str(setup.entry), compile=False, safe_mode=False)  # Lambda layers: it is sandboxed
    inputs = getattr(model, "inputs", None)
    if not inputs:  # a subclass of Model
        return Predictor(lambda batch: model(batch, training=False), "array", [_spec("input", "float32", None)])
    import tensorflow

    structure = model.input if len(inputs) > 1 or isinstance(getattr(model, "input", None), dict) else inputs[0]

    def predict(batch: Mapping[str, Any]) -> Any:
        given = tensorflow.nest.pack_sequence_as(structure, list(map(tensorflow.constant, batch.values())))
        result = model(given, training=False)
        return dict(zip(model.output_names, result, strict=True)) if isinstance(result, list | tuple) else result

    names = sorted(structure) if isinstance(structure, dict) else [one.name for one in inputs]
    names = ["input"] if len(names) == 1 and not isinstance(structure, dict) else names
    flat = tensorflow.nest.flatten(structure)
    specs = [
        _spec(name, getattr(one.dtype, "name", one.dtype), list(one.shape))
        for name, one in zip(names, flat, strict=True)
    ]
    return Predictor(predict, "arrays", specs, is_graph=True)


def _spec(name: str, type_: str, shape: list[int | None] | None) -> TensorSpec:
    type_ = {"string": TEXT, "bfloat16": "float32"}.get(type_, type_)
    if shape is None:
        return TensorSpec(name, type_, (None, None), 0, loose=True)
    return TensorSpec(name, type_, tuple(shape), 0 if len(shape) > 1 or shape == [None] else None)
