# Runs TorchServe handlers with its Python package, but without its server.
#
# Rule 1: a row is a request body: a JSON value if it is a list or an object, else bytes. TorchServe
#         decides by the Content-Type, which a row lacks. So a handler that fails gets each row
#         alone: as before, as bytes, and then as a string.
# Rule 2: a handler gets one request at a time, as by TorchServe's default, unless it is one of
#         TorchServe's own or its configuration has a batchSize.
from __future__ import annotations

import base64
import importlib.util
import json
import sys
import tempfile
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import torch
import ts
from ts.context import RequestProcessor
from ts.metrics.metric_cache_yaml_impl import MetricsCacheYamlImpl
from ts.model_loader import TsModelLoader

from idunno.plugins.runtimes.interface import Predictor, Setup
from idunno.plugins.runtimes.interface.loading import enter
from idunno.plugins.runtimes.torchserve.find import MANIFEST

OWN_HANDLERS: Final = ("image_classifier", "image_segmenter", "object_detector")
TYPES: Final[dict[type, str]] = {bytearray: "application/octet-stream", str: "text/plain"}


def load(setup: Setup) -> Predictor:
    folder = setup.entry
    if not folder.is_dir():
        folder = Path(tempfile.mkdtemp())
        with zipfile.ZipFile(setup.entry) as archive:
            archive.extractall(folder)
    enter(folder)
    torch.set_num_threads(setup.threads)
    _do_without_captum()
    model = json.loads((folder / MANIFEST).read_bytes())["model"]
    metrics = MetricsCacheYamlImpl(str(Path(ts.__file__).parent / "configs" / "metrics.yaml"))
    metrics.initialize_cache()
    size = _batch_size(folder / model["configFile"]) if "configFile" in model else 1
    service = TsModelLoader().load(model["modelName"], str(folder), model["handler"], None, size, None, True, metrics)

    def predict(batch: Sequence[bytes]) -> list[Any]:
        step = len(batch) if model["handler"] in OWN_HANDLERS else size
        return [output for at in range(0, len(batch), step) for output in _outputs(service, batch[at : at + step])]

    is_own = model["handler"] in OWN_HANDLERS
    return Predictor(
        predict,
        "bytes",
        one_at_a_time="its handler has no batchSize" if size == 1 and not is_own else "",
        stated_version=str(model.get("modelVersion", "")),
        independent="its configuration has a batchSize" if size > 1 else "",
        is_graph=is_own,
    )


def _batch_size(config: Path) -> int:
    import yaml

    return max(1, int((yaml.safe_load(config.read_bytes()) or {}).get("batchSize", 1)))


def _do_without_captum() -> None:
    """TorchServe's handlers import it for explanations, which are not served here. It would
    bring matplotlib, and some of its releases an old numpy."""
    if "captum" not in sys.modules and importlib.util.find_spec("captum") is None:
        unused: Any = SimpleNamespace(IntegratedGradients=lambda *_: None, LayerIntegratedGradients=lambda *_: None)
        sys.modules.update({"captum": unused, "captum.attr": unused})


def _outputs(service: Any, batch: Sequence[bytes]) -> list[Any]:
    """Raises what the handler has raised for the first form of the bodies."""
    failures = []
    for bodies in _forms(batch):
        try:
            return list(map(_output, _call_handler(service, bodies)))
        except Exception as error:  # noqa: BLE001 - the handler's own code
            if len(batch) > 1:  # one body must not decide in which form the others come
                return [output for body in batch for output in _outputs(service, [body])]
            failures.append(error)
    raise failures[0]


def _forms(batch: Sequence[bytes]) -> Iterator[list[Any]]:
    decoded = [_decode_json(bytearray(content)) for content in batch]
    are_bytes = all(isinstance(body, bytearray) for body in decoded)
    yield decoded
    if not are_bytes:
        yield list(map(bytearray, batch))
    with suppress(UnicodeDecodeError):
        yield [content.decode() for content in batch]


def _call_handler(service: Any, bodies: Sequence[Any]) -> list[Any]:
    """Bypasses `service.predict`, which hides what a handler raises."""
    types = [TYPES.get(type(body), "application/json") for body in bodies]
    context = service.context
    context.request_ids = context.metrics.request_ids = {at: str(at) for at in range(len(bodies))}
    context.request_processor = [
        RequestProcessor({"Content-Type": one, "body": {"content-type": one}, "data": {"content-type": one}})
        for one in types
    ]
    try:
        # A body is called `data` if it came in a form, and some handlers know only one of the
        # names.
        outputs = service._entry_point([{"body": body, "data": body} for body in bodies], context)
    finally:
        context.metrics.store = []  # they are never collected
    for at in range(len(bodies)):
        status, phrase = context.get_response_status(at)
        if status >= 400:
            raise ValueError(f"the handler returned {status} {phrase}")
    if not isinstance(outputs, list) or len(outputs) != len(bodies):
        raise ValueError(f"the handler must return a list with {len(bodies)} outputs")
    return outputs


def _output(returned: Any) -> Any:
    """Binary output is marked as in a request, so that it can be distinguished from text."""
    if isinstance(returned, bytes | bytearray):
        try:
            returned = returned.decode()
        except UnicodeDecodeError:
            return {"b64": base64.b64encode(returned).decode()}
    return _decode_json(returned)


def _decode_json(content: Any) -> Any:
    """The list or object that a string holds as JSON; everything else as it is."""
    if isinstance(content, str | bytes | bytearray) and content[:64].lstrip()[:1] in ("[", "{", b"[", b"{"):
        try:
            return json.loads(content)
        except ValueError:
            return content
    return content
