# Models without processes: the inner half of the gateway as routes see it.
from __future__ import annotations

import asyncio
import json
import socket
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from ssl import SSLContext
from typing import Any

import msgspec
import numpy as np

from idunno.base.errors import IdunnoError, NotFound
from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.control.messages import Connect
from idunno.gateway.http.tls import HTTP_2, http_context
from idunno.gateway.inference.core.request import Body, InferenceRequest, Load, ModelRoute, Outputs, PackedRows, Tensor
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.models.signature import Signature, TensorSpec
from idunno.scheduler.api.applications import SPREAD_NEWS
from idunno.scheduler.api.calls import GET_MODEL, LOAD, ModelInfo
from idunno.wire import certificates
from idunno.wire.calls import Actor, Call, Empty, Method, Peer, Role
from idunno.wire.http_keys import hash_key, make_key
from idunno.wire.rpc import Connection, Server, connect_socket

DIGITS = Signature(
    "onnx",
    (TensorSpec("image", "float32", (None, 1, 2, 2), 0),),
    (TensorSpec("label", "int64", (None,), 0), TensorSpec("scores", "float32", (None, 3), 0)),
)
WORDS = Signature("onnx", (TensorSpec("text", "text", (None, 1), 0),), (TensorSpec("upper", "text", (None, 1), 0),))
TOKENS = Signature(
    "onnx",
    (TensorSpec("ids", "int64", (None, None), 0), TensorSpec("mask", "int64", (None, None), 0)),
    (TensorSpec("sum", "int64", (None,), 0),),
)
STEPS = Signature(  # time first, as recurrent nets have it
    "onnx", (TensorSpec("x", "float32", (3, None, 2), 1),), (TensorSpec("y", "float32", (3, None, 2), 1),)
)

SUM = Signature("onnx", (TensorSpec("x", "float32", (3,)),), (TensorSpec("y", "float32"),))

Arrays = dict[str, Any]


def digits(rows: Arrays) -> Arrays:
    """The label is the first value."""
    flat = rows["image"].reshape(len(rows["image"]), -1)
    return {"label": flat[:, 0].astype("int64"), "scores": flat[:, 1:].astype("float32")}


MODELS: dict[str, tuple[Signature, Callable[[Arrays], Arrays]]] = {
    "digits": (DIGITS, digits),
    "words": (WORDS, lambda rows: {"upper": np.array([[t.upper() for t in row] for row in rows["text"]], object)}),
    "tokens": (TOKENS, lambda rows: {"sum": (rows["ids"] * rows["mask"]).sum(axis=1)}),
    "sum": (SUM, lambda rows: {"y": rows["x"].sum(keepdims=True)}),
    "steps": (STEPS, lambda rows: {"y": rows["x"] * 2}),
}


class FakePredictions:
    """Answers at once, or when the test calls `go`."""

    node = "n1"
    is_caught_up = True

    def __init__(self, *, holds: bool = False) -> None:
        self.routes = {
            name: ModelRoute(model=name, version=3, state="deployed", signature=signature, digest=f"{name}-3")
            for name, (signature, _) in MODELS.items()
        }
        self.routes["old"] = ModelRoute(model="old", version=1, state="undeployed")
        self.routes["broken"] = ModelRoute(model="broken", version=1, state="failed", reason="it has no .onnx file")
        self.asked: list[InferenceRequest] = []
        self.cancelled: list[InferenceRequest] = []
        self.error: IdunnoError | None = None
        self._holds = holds

    def load(self, model: str) -> Load:
        return Load(len(self.asked), 0)

    def submit(self, prediction: InferenceRequest) -> None:
        self.asked.append(prediction)
        if not self._holds:
            self.go(prediction)

    def cancel(self, prediction: InferenceRequest) -> None:
        self.cancelled.append(prediction)

    def forget_poison(self, model: str) -> None:
        pass

    def go(self, prediction: InferenceRequest) -> None:
        try:
            answer = self._answer(prediction)
        except IdunnoError as error:
            return prediction.failed(error)
        return prediction.done(answer)

    def _answer(self, prediction: InferenceRequest) -> Outputs:
        if self.error is not None:
            raise self.error
        if prediction.model not in MODELS:
            raise NotFound(f"there is no model {prediction.model!r}")
        signature, run = MODELS[prediction.model]
        content = prediction.content
        rows = _unpacked(content, signature) if isinstance(content, PackedRows) else _read(content, signature)
        found = run(rows)
        if not prediction.values:
            return Outputs(3, tensors=tuple(_tensor(name, array) for name, array in found.items()))
        names, columns = list(found), [array.tolist() for array in found.values()]
        answers = [
            row[0] if len(names) == 1 else dict(zip(names, row, strict=True)) for row in zip(*columns, strict=True)
        ]
        return Outputs(3, values=tuple(json.dumps(answer).encode() for answer in answers))


def _unpacked(content: PackedRows, signature: Signature) -> Arrays:
    found = {}
    for port, data in zip(signature.inputs, content.inputs, strict=True):
        array = np.frombuffer(data, port.type).reshape(content.rows, *port.row_shape)
        found[port.name] = array
    return found


def _read(body: Body, signature: Signature) -> Arrays:
    with tempfile.NamedTemporaryFile() as file:
        file.write(body.content)
        file.flush()
        source = open_source(file.name, body.kind, rules="2", signature=signature)
        groups, bad = feeds(source.read(0, source.count(), Budget()), signature)
        source.close()
    if bad:
        from idunno.base.errors import InvalidArgument

        raise InvalidArgument(next(iter(bad.values())).error)
    return groups[0].rows or groups[0].shared


def _tensor(name: str, array: Any) -> Tensor:
    if array.dtype.kind == "O":
        return Tensor(name, "text", array.shape, json.dumps(array.reshape(-1).tolist()).encode())
    return Tensor(name, array.dtype.name, array.shape, array.tobytes())


class FakeNode:
    """Loads and unloads the models of `predictions`, and keeps who wanted that."""

    def __init__(self, predictions: FakePredictions) -> None:
        self._routes = predictions.routes
        self.asked: list[tuple[str, Any]] = []
        self._unapplied: dict[str, str] = {}  # it is not the scheduler, so it knows of a change after a read

    async def connect(self, who: Connect, timeout_s: float) -> Connection:
        server, (here, there) = Server(lambda fingerprint: None, name="n1"), socket.socketpair()
        for method in (LOAD, GET_MODEL, SPREAD_NEWS):
            server.register(method, partial(self._serve, method))
        await server.serve_socket(there, lambda: Peer(Actor(who.user, Role.USER)))
        return await connect_socket(here, "this node", timeout_s)

    async def _serve(self, method: Method[Any, Any], call: Call[Any]) -> Any:
        request = call.request
        if method is SPREAD_NEWS:
            return Empty()
        if method is LOAD:
            self.asked.append((call.actor.name, request))
        if request.model not in self._routes:
            raise NotFound(f"there is no model {request.model!r}")
        route = self._routes[request.model]
        if method is LOAD:
            state = self._unapplied[request.model] = "deployed" if request.loaded else "undeployed"
        else:
            state = self._unapplied.pop(request.model, route.state)
            self._routes[request.model] = msgspec.structs.replace(route, state=state)
        return ModelInfo(request.model, route.version, state, [], 0, 1.0, "onnx")


def _opened(folder: Path, keys: Keys) -> SSLContext:
    authority, (secret, request), key = certificates.make_ca(), certificates.make_key_and_csr("box"), make_key()[0]
    shown = certificates.sign(*authority, request, common_name="box", role=Role.NODE)
    for name, content in {"ca.pem": authority[0], "box.pem": shown, "box.key": secret, "key": key.encode()}.items():
        (folder / name).write_bytes(content)
    keys.change([Key("k1", hash_key(key.encode()), "shop", "user")])
    return http_context(str(folder / "box.pem"), str(folder / "box.key"), HTTP_2)


async def serve(port: int, protocol: str = "", folder: str = "") -> None:
    """With a `folder` as for other machines: the authority and a key are written there."""
    from idunno.gateway.control.messages import Address
    from idunno.gateway.server import HttpServer

    predictions, keys = FakePredictions(), Keys()
    server = HttpServer(
        predictions, connect=FakeNode(predictions).connect, address=Address(protocol, bool(folder)), keys=keys
    )
    listener = socket.create_server(("127.0.0.1", port))
    await server.listen(listener, _opened(Path(folder), keys) if folder else None)
    sys.stdout.write(f"{listener.getsockname()[1]}\n")
    sys.stdout.flush()
    await asyncio.Event().wait()


if __name__ == "__main__":
    import uvloop

    uvloop.run(serve(int(sys.argv[1]), *sys.argv[2:]))
