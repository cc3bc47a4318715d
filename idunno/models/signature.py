# What a model takes and gives, and how queries become its inputs.
#
# Rule 1: a contract is settled once for each version of a model, by the first worker that loads it,
#         and stored in SDFS (`contract_name`). All workers read inputs by it, so one job is never
#         read in two ways.
# Rule 2: each part comes from the model.toml, else from the model's own files, else from a
#         documented default. `sources` says which.
from __future__ import annotations

import hashlib
import math
from typing import Final

import msgspec

from idunno.base.errors import DecodeError
from idunno.base.structs import AsDataclass
from idunno.models.timeouts import CALL_S

SIGNATURES: Final = ".idunno/contracts/"
RULES: Final = "2"
"""The present rules of reading. A job's full rules add what its model wants: see `rules_of`."""
BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit for a contract: 21,000 labels of 30 characters take 0.7 MB."""
DESCRIPTION_CHARACTERS_MAX: Final = 4_000
TEXT: Final = "text"
"""The type of inputs and outputs that hold text. Types of numbers have numpy's names."""
JSON: Final = "json"
"""The type of an only input, or of an output, that holds any JSON value for each query."""
BYTES: Final = "bytes"
"""The type of an only input that holds a whole file for each query."""
BY_CLASS: Final = "seq(map("
"""So the type of an output begins that has a number for each class, as scikit-learn's
probabilities."""
TOKENS: Final = "input_ids"
"""The input of language models that takes what a tokenizer makes of a text."""

RESAMPLES: Final = ("nearest", "lanczos", "bilinear", "bicubic", "box", "hamming")
"""The ways to resize a picture, by Pillow's numbers for them, which configs of models hold."""

UNTRIED: Final = "made-up queries cannot be run"
"""How `why` begins if the model failed all of them when it was loaded. It may take others."""
INTERACT: Final = "changes with the other queries of a run"
"""How `why` ends if the rows of a call change each other's outputs."""
ALL_RANDOM: Final = "its outputs are random, so they cannot be checked"
FAILS_TOGETHER: Final = "the model fails on a batch of rows that it takes alone"
DEFAULT: Final = "default"
"""In `sources`: neither the model nor a file beside it says anything of this part."""


class TensorSpec(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """An input or an output."""

    name: str
    type: str  # float32, int64, bool ... or text, json, bytes
    shape: tuple[int | None, ...] = ()  # all axes; None: any length
    batch_axis: int | None = None  # the axis with one row for each query; None: there is none
    meaning: str = "numbers"  # numbers | text | picture | file; of json: values | columns | arguments | request
    columns: tuple[str, ...] = ()  # the names of a row's values, in their order
    missing: str | None = None  # the model's word for a missing text; None: it has none, and gets ""
    numbers: str = ""  # "1" | "1.0": how whole numbers are written that are categories; "": there are none
    truths: tuple[str, ...] = ()  # its categories for false and true, such as "False" and "True"
    bare: bool = False  # no category has blanks around it or accents apart, so a cell's are its table's
    loose: bool = False  # nobody has said the shape, so rows with more axes are taken as they are

    @property
    def row_shape(self) -> tuple[int | None, ...]:
        """The shape of one query's part."""
        axis = self.batch_axis
        return self.shape if axis is None else self.shape[:axis] + self.shape[axis + 1 :]

    def __str__(self) -> str:
        if self.type.startswith(BY_CLASS):
            return f"{self.name} object with a number for each class"
        if self.type.startswith("seq("):
            return f"{self.name} list of arrays"
        axes = ("N" if axis == self.batch_axis else "?" if n is None else str(n) for axis, n in enumerate(self.shape))
        return f"{self.name} {self.type}[{', '.join(axes)}]"


class ImagePreprocessing(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """How a picture becomes the row of an input. The steps are taken in the order of the fields."""

    channels: str = ""  # RGB | BGR | L (grey); "": as many as the input has
    shortest_edge: int | None = None  # resize so that the shorter edge has this length
    longest_edge: int | None = None  # and the longer edge at most this one; alone: exactly this one
    size: tuple[int, int] | None = None  # stretch to (height, width); 0: in proportion to the other
    letterbox: tuple[int, int] | None = None  # resize to fit into (height, width), and fill up the rest
    fill: int = 114  # the grey, 0 to 255, around a picture in a letterbox
    resample: str = "bilinear"  # one of RESAMPLES
    crop: tuple[int, int] | None = None  # cut (height, width) out of the middle; black where it is smaller
    crop_down: bool = False  # an odd rest is cut as Hugging Face does it, not as torchvision does
    scale: float = 1.0  # multiply the values 0 to 255
    mean: tuple[float, ...] = ()  # then subtract, by channel
    deviation: tuple[float, ...] = ()  # then divide by, by channel
    layout: str = ""  # CHW | HWC | HW | flat; "": as the input's shape says

    @property
    def std(self) -> tuple[float, ...]:
        return self.deviation


class Signature(msgspec.Struct, frozen=True, omit_defaults=True):
    kind: str  # of the model: onnx, python ...
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    batch: int = 0  # a run takes exactly so many rows; 0: any number
    batched: bool | None = None  # whether one caller's queries run together; None: the first real ones decide
    why: str = ""  # why they do, or do not
    picture: ImagePreprocessing | None = None  # the stored name; read it as `image`
    labels: tuple[str, ...] = ()  # the names of an output's values
    top_k: int = 0  # answer only so many labels with the highest values; 0: all values, without labels
    sources: dict[str, str] = {}  # part -> where it comes from
    files: str = ""  # a digest of the model's files: another model may get the same name and version
    description: str = ""  # what the model's file says of it
    stated_version: str = ""  # what the model's file calls its version, as "1.0"
    merged: bool | None = None  # whether different requests may share a call; None: stored by a release without it
    whole: bool = False  # a request is one call whatever `batched` says, which is then only about jobs
    missing_apart: bool = False  # although queries run together, each with a missing value runs alone
    timeout_s: float = 0.0  # for one call, from model.toml; 0: the default
    load_timeout_s: float = 0.0  # likewise

    @property
    def image(self) -> ImagePreprocessing | None:
        """How images are preprocessed. None: the model takes no images."""
        return self.picture


def signature_name(model: str, version: int) -> str:
    """The name of the contract's file in SDFS."""
    return f"{SIGNATURES}{model}/{version}.json"


def rules_of(signature: Signature) -> str:
    """The rules of reading with this contract. Equal ones read every input alike."""
    digest = hashlib.sha256(msgspec.json.encode((signature.inputs, signature.image)))
    return f"{RULES}:{digest.hexdigest()[:12]}"


def encode(signature: Signature) -> bytes:
    return msgspec.json.encode(signature)


def decode(content: bytes | bytearray | memoryview) -> Signature:
    """Raises DecodeError."""
    try:
        found = msgspec.json.decode(content, type=Signature)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DecodeError(f"{len(content)} bytes are not a contract of a model: {error}") from error
    if _is_outdated(found):
        return msgspec.structs.replace(found, batched=None, why="an earlier release checked it less strictly")
    return found


def _is_outdated(signature: Signature) -> bool:
    """Whether the verdict is that of a check which tried no other order and no missing values, and
    which any random output passed."""
    if signature.merged is not None or signature.batch or "batch" in signature.sources:
        return False
    if signature.kind == "onnx":
        return signature.why == "answers are random"
    return bool(signature.batched) or signature.why.endswith(INTERACT)


def batching_note(signature: Signature) -> str:
    """For whoever sent several rows that the check keeps apart; "": it does not."""
    if signature.batched is False and signature.why.endswith((INTERACT, ALL_RANDOM, FAILS_TOGETHER)):
        return f"each row is run by itself: {signature.why}"
    if signature.batched and signature.missing_apart:
        return "each row with a missing value is run by itself: in a batch, such rows change outputs"
    return ""


def call_timeout_s(signature: Signature | None) -> float:
    """After this time a call ends the model's process."""
    return (signature is not None and signature.timeout_s) or CALL_S


def row_size(spec: TensorSpec) -> int | None:
    """How many values one query's part has; None if an axis is open."""
    shape = spec.row_shape
    return None if None in shape else math.prod(n for n in shape if n is not None)


def takes_whole(signature: Signature) -> bool:
    """Whether the model takes each query as it comes, a JSON value or a file, and not as
    tensors."""
    return any(spec.type in (JSON, BYTES) for spec in signature.inputs)


def takes_files(signature: Signature | None) -> bool:
    """Whether a file of any kind is one query of the model."""
    return signature is not None and signature.inputs[0].meaning == "file"


def fits_labels(spec: TensorSpec, count: int) -> bool | None:
    """Whether an output has a value for each of `count` labels: in all, or for each token. None:
    its width is not known."""
    if spec.type == JSON or spec.type.startswith(BY_CLASS):
        return None
    last = spec.row_shape[-1:]
    if count in last or row_size(spec) == count:
        return True
    return None if None in last else False
