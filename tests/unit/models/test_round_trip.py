# What a model.toml says comes back whole: a file is read, its signature written, and that read
# again.
from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.signature import Signature
from idunno.runner.interface.signature import signature_of


@dataclass
class Argument:
    name: str
    type: str
    shape: list[int | str | None]


IMAGE = Argument("x", "tensor(float)", ["N", 3, None, None])
BYTES = Argument("b", "tensor(uint8)", ["N", 8, 8, 1])
SQUARE = Argument("s", "tensor(float)", ["N", 64])
WORDS = Argument("w", "tensor(string)", [None, 3])
SCORES = Argument("y", "tensor(float)", ["N", 3])
CLASSES = Argument("p", "seq(map(string,tensor(float)))", [])  # as scikit-learn's are exported
CONFIG = {
    "image_processor_type": "MobileViTImageProcessor",
    "size": {"shortest_edge": 32},
    "crop_size": 28,
    "resample": 3,
    "do_normalize": True,
    "image_mean": [0.5] * 3,
    "image_std": [0.25] * 3,
}
FILES = {
    "preprocessor_config.json": json.dumps(CONFIG).encode(),
    "config.json": json.dumps({"id2label": {"0": "a", "1": "b", "2": "c"}}).encode(),
    "l.txt": b"one\ntwo\n3\n",
}

TOP = {
    "batch": ["true", "false", '"request"'],
    "accelerate": ["true", "false"],
    "labels": ['["x", "y", "z"]', '"l.txt"'],
    "top_k": ["0", "2"],
    "timeout": ["60", "0.5"],
    "load_timeout": ["3600"],
    "missing": ['""', '"nan"'],
}
PORT = {
    "batch_axis": ["0", "1", "false"],
    "columns": ['["i", "j", "k"]'],
    "meaning": ['"numbers"', '"text"', '"image"'],
    "missing": ['""', '"NA"'],
    "type": ['"float32"', '"text"'],
    "shape": ["[64]", "[3, -1, -1]"],
}
IMAGES = {
    "channels": ['"RGB"', '"BGR"', '"L"'],
    "shortest_edge": ["64"],
    "longest_edge": ["80"],
    "size": ["8", "[8, 9]", "[0, 8]"],
    "letterbox": ["8", "[8, 9]"],
    "fill": ["0", "114"],
    "resample": ['"nearest"', '"bilinear"', '"bicubic"', '"lanczos"', '"box"', '"hamming"'],
    "crop": ["8", "[8, 9]"],
    "crop_down": ["true", "false"],
    "reduce_jpeg": ["true", "false"],
    "like_pillow": ["true", "false"],
    "scale": ["1", "0.5", "0.00392156862745098"],
    "mean": ["[]", "0", "0.5", "[0.1, 0.2, 0.3]", "[103, 116, 123]"],
    "std": ["[]", "1", "0.5", "[0.1, 0.2, 0.3]"],
    "layout": ['"CHW"', '"HWC"', '"HW"', '"flat"'],
}


def some(keys: dict[str, list[str]]) -> st.SearchStrategy[str]:
    """Lines with some of the keys."""
    pairs = [(key, value) for key, values in keys.items() for value in values]
    return st.lists(st.sampled_from(pairs), max_size=4, unique_by=lambda pair: pair[0]).map(
        lambda chosen: "".join(f"{key} = {value}\n" for key, value in chosen)
    )


def written(text: str, inputs: list[Argument], files: dict[str, bytes]) -> tuple[Signature, str]:
    signature, _ = signature_of(inputs, [SCORES, CLASSES], {**files, "model.toml": text.encode()})
    return signature, model_toml.write(signature)


def same(signature: Signature) -> Any:
    return msgspec.structs.replace(signature, sources={}, why="")


def test_every_key_is_tried() -> None:
    for_code = {
        "example",
        "parameters",
        "dates",
        "zones",
        "integers",
        "categories",
        "offset",
        "env",
        "processes",
        "threads",
    }
    for_placement = {"require", "device"}  # kept in the registry, and not in the signature
    assert {*TOP, *PORT, "inputs", "outputs", "image"} == set(model_toml._TOP_KEYS) - for_code - for_placement
    assert {*PORT, "name"} == set(model_toml._INPUT_KEYS)
    assert set(IMAGES) == set(model_toml._IMAGE_KEYS)


@given(
    st.sampled_from([[IMAGE], [BYTES], [SQUARE], [WORDS], [SQUARE, WORDS]]),
    some(TOP),
    some(PORT),
    some(IMAGES),
    st.booleans(),
)
@example([IMAGE], "batch = true\n", "", "", True)
@example([IMAGE], "", "", 'scale = 1\nresample = "bilinear"\nmean = []\n', True)
def test_what_a_user_says_comes_back_whole(
    inputs: list[Argument], top: str, port: str, image: str, with_configs: bool
) -> None:
    text = f'{top}[[inputs]]\nname = "{inputs[-1].name}"\n{port}[image]\n{image}'
    files = FILES if with_configs else {"l.txt": FILES["l.txt"]}
    try:
        first, text = written(text, inputs, files)
    except InvalidArgument:
        return
    again, second = written(text, inputs, files)
    assert same(again) == same(first)
    assert second == text
