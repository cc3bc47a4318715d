"""The digits model behind mosec, for bench/online/gateway.py. It reads and writes the same JSON
as the gateway, with the same library."""

from __future__ import annotations

import os

import msgspec
import numpy as np
import onnxruntime as ort
from mosec import Server, Worker


class Tensor(msgspec.Struct):
    name: str
    shape: list[int]
    datatype: str
    data: list[float]


class Infer(msgspec.Struct):
    inputs: list[Tensor]


class Digits(Worker):
    resp_mime_type = "application/json"

    def __init__(self) -> None:
        super().__init__()
        options = ort.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        self._session = ort.InferenceSession(os.environ["DIGITS"], options)
        self._read = msgspec.json.Decoder(Infer).decode

    def deserialize(self, data: bytes) -> list[float]:
        return self._read(data).inputs[0].data

    def forward(self, data: list[list[float]]) -> list[int]:
        rows = np.array(data, np.float32).reshape(-1, 1, 8, 8)
        return self._session.run(["label"], {"image": rows})[0].tolist()

    def serialize(self, data: int) -> bytes:
        label = {"name": "label", "datatype": "INT64", "shape": [1], "data": [data]}
        return msgspec.json.encode({"model_name": "digits", "outputs": [label]})


if __name__ == "__main__":
    server = Server()
    server.append_worker(Digits, max_batch_size=32, max_wait_time=2, route="/v2/models/digits/infer")
    server.run()
