# A model's signature: its inputs and outputs, and how rows become its inputs.
#
# Rule 1: the first worker that loads a model version determines its signature and stores it in SDFS
#         (`signature_name`). All workers use it, so one job is never read in two ways.
# Rule 2: each part comes from model.toml, else from the model's own files, else from a documented
#         default. `sources` records which.
# Rule 3: all releases match some stored strings, so these never change. Users see standard words.
from __future__ import annotations

import hashlib
import math
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import DecodeError
from idunno.base.structs import AsDataclass
from idunno.models.batching import BatchPolicy, Reason, from_stored, to_stored
from idunno.models.timeouts import CALL_S, TimeoutSettings, how_to_raise

SIGNATURES: Final = ".idunno/contracts/"
RULES: Final = "2"
"""The version of the input parsing rules. `rules_of` adds a hash of the model's inputs."""
BYTES_MAX: Final = 2 * 1024 * 1024
"""The size limit of a signature: 21,000 labels of 30 characters take 0.7 MB."""
DESCRIPTION_CHARACTERS_MAX: Final = 4_000
TEXT: Final = "text"
"""The type of string inputs and outputs. Numeric types have numpy's names."""
JSON: Final = "json"
"""The type of a sole input, or of an output, that holds any JSON value for each row."""
BYTES: Final = "bytes"
"""The type of a sole input that holds a whole file for each row."""
DATETIME: Final = "datetime"
BY_CLASS: Final = "seq(map("
"""The type prefix of an output with a number per class, such as scikit-learn's probabilities."""
SPEECH: Final = "automatic-speech-recognition"
"""The `task` of a model whose files are recordings."""
TOKENS: Final = "input_ids"
"""The input of a language model that takes a tokenizer's output."""

RESAMPLES: Final = ("nearest", "lanczos", "bilinear", "bicubic", "box", "hamming")
"""The resampling filters in the order of Pillow's numbers, which model configs use."""

IMAGE: Final = "picture"
"""The stored `meaning` of an image input, and the key of image preprocessing in `sources`."""
ARRAY: Final = "array"
"""The `meaning` of a JSON input whose code makes an array of a table's row."""
STD: Final = "deviation"
"""The stored name of `ImagePreprocessing.std`."""
_TENSOR_KINDS: Final = frozenset(("onnx",))

COMPILED: Final = "compiled"
"""The prefix of `execution` if the model has a fast path."""
DEFAULT: Final = "default"
"""In `sources`: neither the model nor a file beside it specifies this part."""
_WITH_PIPELINES: Final = ("sklearn", "xgboost", "lightgbm", "catboost", "mlflow", "mlserver")


class TensorSpec(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """An input or an output."""

    name: str
    type: str  # float32, int64, bool ... or text, json, bytes
    shape: tuple[int | None, ...] = ()  # all axes; None: any length
    batch_axis: int | None = None  # None: there is none
    meaning: str = "numbers"  # numbers | text | IMAGE | file; of json: values | columns | arguments | ARRAY | request
    columns: tuple[str, ...] = ()  # the names of a row's values, in their order
    missing: str | None = None  # the model's marker for a missing string; None: it has none, and gets ""
    numbers: str = ""  # "1" | "1.0": how integer categories are spelled; "": there are none
    truths: tuple[str, ...] = ()  # its categories for false and true, such as "False" and "True"
    bare: bool = False  # all categories are stripped and NFC-normalized, so cells may be too
    loose: bool = False  # the shape is unspecified, so rows with more axes are accepted as they are

    @property
    def row_shape(self) -> tuple[int | None, ...]:
        """The shape of one row."""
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
    """How an image becomes an input row. The steps are applied in the order of the fields."""

    channels: str = ""  # RGB | BGR | L (grey); "": as many as the input has
    shortest_edge: int | None = None  # resize so that the shorter edge has this length
    longest_edge: int | None = None  # and the longer edge at most this one; alone: exactly this one
    size: tuple[int, int] | None = None  # stretch to (height, width); 0: in proportion to the other
    letterbox: tuple[int, int] | None = None  # resize to fit into (height, width), and pad the rest
    fill: int = 114  # the grey level, 0 to 255, of a letterbox's padding
    resample: str = "bilinear"  # one of RESAMPLES
    crop: tuple[int, int] | None = None  # center crop to (height, width); black where the image is smaller
    crop_down: bool = False  # round an odd margin as Hugging Face does, not as torchvision does
    scale: float = 1.0  # multiply the values 0 to 255
    mean: tuple[float, ...] = ()  # then subtract, by channel
    deviation: tuple[float, ...] = ()  # then divide, by channel; the stored name of `std`
    layout: str = ""  # CHW | HWC | HW | flat; "": inferred from the input's shape
    reduce_jpeg: bool = False  # before all steps, decode a large JPEG at a reduced size
    like_pillow: bool = False  # decode as Pillow's `convert` does, which drops transparency and clips 16-bit grey

    @property
    def std(self) -> tuple[float, ...]:
        return self.deviation


class Parameter(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """A value that a caller may pass to the model beside its rows."""

    name: str
    type: str = ""  # str | bool | int | float | number | dict | list, also as in list[int]; "": any JSON value
    default: Any = None
    required: bool = False
    nullable: bool = False  # it may be None

    def __str__(self) -> str:
        default = ", required" if self.required else f" = {msgspec.json.encode(self.default).decode()}"
        return f"{self.name} {self.type or 'any'}{default}"


class Column(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """The type of a DataFrame's column."""

    name: str | int  # without a header, its position
    type: str  # bool | int32 | int64 | float32 | float64 | TEXT | DATETIME | BYTES; JSON: cells of any kind
    format: str = ""  # of a DATETIME in text, as for strptime; "": it is inferred once for an input
    naive: bool = False  # a DATETIME with a time zone is converted to UTC, and loses its zone
    nullable: bool = False  # the input has missing values here, which change pandas' type of int64 and bool
    offset_s: int | None = None  # the time zone of the input's DATETIME cells
    categories: tuple[str | int | float, ...] = ()  # those of the whole input, if its parts have different ones
    zone: str = ""  # such as Europe/Berlin: DATETIME cells with a UTC offset are converted to it


class Training(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    """What the input readers need to know about a model that restores its columns as they were in
    training."""

    categories: tuple[str | int, ...] = ()  # the columns whose cells it needs unconverted, by name or position
    precision: str = ""  # the type that numbers in CSV and JSON get; "": their type does not change its outputs
    width: int = 0  # how many columns it takes by position; 0: it knows them by name, or their number is unknown


class Signature(msgspec.Struct, frozen=True, omit_defaults=True):
    kind: str  # of the model: onnx, python ...
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    batch: int = 0  # a call takes exactly this many rows; 0: any number
    batched: bool | None = None  # whether one caller's rows are batched; None: the first real rows decide
    why: str = ""  # the reason, as stored; show `batching_reason` to users
    picture: ImagePreprocessing | None = None  # the stored name; read it as `image`
    labels: tuple[str, ...] = ()  # the names of an output's values
    top_k: int = 0  # return only this many labels with the highest values; 0: all values, without labels
    sources: dict[str, str] = {}  # part -> where it comes from
    files: str = ""  # a digest of the model's files: another model may get the same name and version
    description: str = ""  # from the model's file
    stated_version: str = ""  # the version according to the model's file, such as "1.0"
    mlflow_version: str = ""  # of the MLflow that runs the model and answers /invocations
    merged: bool | None = None  # whether different requests may share a call; None: stored by a release without it
    whole: bool = False  # a request is one call, and so is a job
    missing_apart: bool = False  # rows are batched, but each row with a missing value runs alone
    timeout_s: float = 0.0  # for one call, from model.toml; 0: the default
    load_timeout_s: float = 0.0  # for loading, from model.toml; 0: the default
    streams: bool = False  # the model can return the output for one input in chunks
    parameters: tuple[Parameter, ...] = ()
    has_all_parameters: bool = False  # False: stored by a release that did not look for parameters
    schema: tuple[Column, ...] = ()  # declared columns of a DataFrame; an input may lack some, and have others
    typed: bool = False  # clients send tables as Arrow; False: stored by a release that sent dates as text
    accelerate: bool = True  # False: model.toml forbids a compiled form of the model
    execution: str = ""  # whether a compiled form of the model runs, and why; for users to read
    task: str = ""  # by the name of the Hugging Face Hub, such as "text-classification"
    source: str = ""  # where the model came from, as in "hf:ORG/NAME@COMMIT"
    endpoints: tuple[str, ...] = ()  # those of the OpenAI API that it serves (openai.py)
    created_s: int = 0  # of a model with endpoints: the Unix time of its first load
    probes: tuple[tuple[float, ...], ...] = ()  # an embedding model's vectors of a few fixed texts
    stepwise: bool = False  # a row may take hours, and runs in short steps
    concurrency: int = 1  # how many such rows run at once
    samples: dict[str, Any] = {}  # by column: a value that the model accepts, such as a known category
    example: str = ""  # the start of the example in model.toml, as JSON or CSV
    nulls: bool = False  # a missing string is NaN, and differs from the empty string
    training: Training | None = None
    categories: tuple[str, ...] = ()  # the pandas categoricals of a LightGBM model, from model.toml
    contributions: bool | None = None  # whether it takes `contributions=true`; None: only its process knows
    why_no_contributions: str = ""
    classes: tuple[str, ...] = ()  # of a classifier that returns only its class, or only their probabilities
    missing_number: str = ""  # XGBoost's missing value, from model.toml; as text, since JSON lacks nan and inf
    offset: str = ""  # the column that is added to a booster's raw score, from model.toml
    warnings: tuple[str, ...] = ()  # for its deployer: why its outputs may not be those of its training
    mismatches: tuple[str, ...] | None = None  # of saved and installed releases, in words; None: not compared
    validated: tuple[str, ...] = ()  # those of "predict" and "stream" that get instances of a pydantic class
    route: str = ""  # of a web app: the POST route that takes rows, and is declared free of effects
    processes: int = 0  # the most on a worker, from model.toml; 0: as many as fill its cores
    variables: tuple[str, ...] = ()  # the names of its environment variables that are not secret
    in_place: bool = False  # its process compiles single estimators, whichever code calls them
    unions: tuple[Column, ...] = ()  # a row's fields of several types, which `schema` lacks; readers infer the type
    own_defaults: bool = False  # its libraries do not prefer lent packages; False: stored by a release where they did
    threads: int = 0  # for a web app's handlers, from model.toml; 0: as its command says
    differences: tuple[str, ...] = ()  # what a web app's project declares, and idunno does not apply
    path_words: tuple[str, ...] = ()  # of the paths in a web app's sources; its routes are named by them
    answers_synthetic: bool = False  # its code has answered a synthetic row at its first load
    port: int = 0  # on which its container has answered at its first load
    findings: tuple[str, ...] = ()  # internal: as JSON, the warnings and differences that a setting may end
    token_limit: str = ""  # the field in which its servers take a chat's limit of tokens; "": max_tokens
    python: str = ""  # on which it runs, such as "3.12"; "": that of its image, or no worker of 0.9.0 has set it up
    why_python: str = ""  # a clause that follows "because"

    @property
    def has_container(self) -> bool:
        return bool(self.port)

    @property
    def is_engine(self) -> bool:
        """Whether it is a container that was deployed with a task."""
        return self.has_container and bool(self.endpoints)

    @property
    def declares_rows(self) -> bool:
        """Whether it is a web app that takes rows, which are declared free of effects."""
        return bool(self.route) or self.is_engine

    @property
    def image(self) -> ImagePreprocessing | None:
        """How images are preprocessed. None: the model takes no images."""
        return self.picture

    @property
    def batching(self) -> BatchPolicy:
        """Internal: how rows are divided into calls. The six fields that store it are read only
        here."""
        verdict, axes = from_stored(self.batched, self.missing_apart, self.why), (s.batch_axis for s in self.outputs)
        # Up to 0.8.0, a library's pipeline had `whole` too. Only the process that has loaded one
        # can tell whether it has a step of its owner, and then gives it one call.
        whole = self.whole and (self.batched is False or self.kind not in _WITH_PIPELINES)
        policy = BatchPolicy(*verdict, self.merged, whole, self.batch, "batch" in self.sources, tuple(axes))
        # An earlier release let a sample decide on DataFrame code, the only code with `nulls`.
        return policy.in_one_call() if whole or (self.nulls and policy.rows_interact) else policy

    def with_batching(self, policy: BatchPolicy) -> Signature:
        """Internal: the signature that stores this policy."""
        batched, missing_apart, why = to_stored(policy)
        outputs = (replace(spec, batch_axis=axis) for spec, axis in zip(self.outputs, policy.axes, strict=True))
        return replace(
            self,
            outputs=tuple(outputs),
            batch=policy.size,
            batched=batched,
            why=why,
            merged=policy.merged,
            whole=policy.whole,
            missing_apart=missing_apart,
        )


def may_need_one_call(signature: Signature) -> bool:
    """Whether a request needs one call, or may turn out to when its rows run."""
    is_open = signature.batched is None and signature.merged is False
    return signature.whole or signature.batching.whole or (is_open and not takes_files(signature))


def signature_name(model: str, version: int) -> str:
    """The name of the signature's file in SDFS."""
    return f"{SIGNATURES}{model}/{version}.json"


def rules_of(signature: Signature) -> str:
    """Identifies how inputs are parsed. Signatures with equal rules parse every input alike."""
    image = signature.image and replace(signature.image, like_pillow=False)  # nodes of 0.8.0 must get the same digest
    digest = hashlib.sha256(msgspec.json.encode((signature.inputs, image)))
    return f"{RULES}:{digest.hexdigest()[:12]}"


def encode(signature: Signature) -> bytes:
    return msgspec.json.encode(signature)


def decode(content: bytes | bytearray | memoryview) -> Signature:
    """Raises DecodeError."""
    try:
        found = msgspec.json.decode(content, type=Signature)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DecodeError(f"{len(content)} bytes are not a model signature: {error}") from error
    if _is_outdated(found):
        return replace(found, batched=None, why="an earlier release checked it less strictly")
    return found


def _is_outdated(signature: Signature) -> bool:
    """Whether the verdict comes from an old check that tried neither another order nor missing
    values, and that any random output passed."""
    if signature.merged is not None or signature.batch or "batch" in signature.sources:
        return False
    if signature.kind == "onnx":
        return signature.why == "answers are random"
    return bool(signature.batched) or signature.batching.reason is Reason.INTERACT


def batching_reason(signature: Signature) -> str:
    """`why`, for users."""
    return signature.batching.explanation


def with_timeouts(signature: Signature, settings: TimeoutSettings) -> Signature:
    """With the timeouts that apply now. It must not be stored, since settings change."""
    load_s = settings.load_s or signature.load_timeout_s or settings.default_load_s
    return replace(signature, timeout_s=settings.call_s or signature.timeout_s, load_timeout_s=load_s)


def call_timeout_s(signature: Signature | None) -> float:
    """A call that takes longer ends the model process."""
    return (signature is not None and signature.timeout_s) or CALL_S


def call_timeout_warning(signature: Signature | None, model: str) -> str:
    """For a request that would wait longer than a call may take."""
    limit = f"a call of this model times out after {call_timeout_s(signature):g} s"
    return f"{limit}, before this request's timeout; {how_to_raise('timeout', model)}"


def row_size(spec: TensorSpec) -> int | None:
    """The number of values in one row; None if an axis is dynamic."""
    shape = spec.row_shape
    return None if None in shape else math.prod(n for n in shape if n is not None)


def declares_tensors(kind: str) -> bool:
    """Whether model files of this kind fix their inputs' types and shapes, and take only those."""
    return kind in _TENSOR_KINDS


def declared_columns(signature: Signature) -> tuple[Column, ...]:
    """The columns or fields that a model of any rows asks for by name."""
    return signature.schema + signature.unions


def takes_raw(signature: Signature) -> bool:
    """Whether the model takes each row unconverted, as a JSON value or a file, not as tensors."""
    return any(spec.type in (JSON, BYTES) for spec in signature.inputs)


def takes_frame(signature: Signature) -> bool:
    """Whether the model takes a DataFrame whose column types come from the input or `schema`."""
    return signature.inputs[0].type == JSON and signature.inputs[0].meaning == "columns"


def takes_text(signature: Signature) -> bool:
    return any(spec.type in (TEXT, JSON) for spec in signature.inputs)


def takes_files(signature: Signature | None) -> bool:
    """Whether the model takes a file of any format as one row."""
    return signature is not None and signature.inputs[0].meaning == "file"


def takes_media(signature: Signature | None) -> bool:
    """Whether the model can take an image, a recording or another file as one row."""
    if signature is None or len(signature.inputs) != 1:
        return False
    return signature.inputs[0].meaning in (IMAGE, "file") or signature.image is not None


def fits_labels(spec: TensorSpec, count: int) -> bool | None:
    """Whether an output has `count` values per row or per token. None: its width is unknown."""
    if spec.type == JSON or spec.type.startswith(BY_CLASS):
        return None
    last = spec.row_shape[-1:]
    if count in last or row_size(spec) == count:
        return True
    return None if None in last else False


@lru_cache(maxsize=64)
def type_name(dtype: Any) -> str:
    """The name of a type of numpy, which takes microseconds to format it."""
    return str(dtype.name)
