# The interface that plug-ins and built-in model kinds implement (docs/reference/plugins.md).
#
# Rule 1: `find` runs where the user deploys, outside any sandbox. It only reads files: it never
#         imports, unpickles or evaluates any part of a model.
# Rule 2: `load` is given as a string, so that its library is imported only in the model process.
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

from idunno.models.kinds.repositories import Choices, Repository, Selection
from idunno.models.openai import Handler
from idunno.models.signature import Column, Parameter, Signature, TensorSpec

Form: TypeAlias = Literal["array", "arrays", "frame", "texts", "images", "bytes", "values"]
"""The type of a batch: a numpy array, a dict of arrays by input name, a pandas DataFrame, or a list
of strings, Pillow images, bytes or JSON values."""
ROW_WISE: Final = "its library works row by row"
"""`Predictor.independent` of a model that has only well-known library classes."""
EXPECT: Final = "`--expect FILE` checks a deploy against your own outputs"
"""Ends a warning that a model's outputs may be wrong."""


@dataclass(frozen=True, slots=True)
class ModelFile:
    path: Path | None
    """None: the file is generated for this deploy, and its bytes are in `content`."""
    name: str
    """Relative to the model's folder on the workers."""
    size: int
    content: bytes = b""


@dataclass(frozen=True, slots=True)
class Found:
    """A model that a kind has recognised."""

    files: Sequence[ModelFile]
    entry: str = ""
    """The name of the file or folder that `load` opens; "": the model's whole folder."""
    api: str = ""
    """The entry point to serve, if the model has several."""
    requirements: Sequence[str] = ()
    """Used if `files` has no requirements.txt."""
    notes: Sequence[str] = ()
    """Warnings to show the user at deploy."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The argument of `load`."""

    folder: Path
    entry: Path
    api: str = ""
    threads: int = 1
    signature: Signature | None = None
    """Stored by an earlier load. A Predictor may ignore it and `prove`."""
    prove: bool = True
    watchdog: Callable[[], AbstractContextManager[None]] = nullcontext
    """Around each call with synthetic inputs. It ends the process if the call takes too long."""
    on_mismatch: Callable[[], None] = lambda: None
    """Call it when `Predictor.fast` has turned itself off because it differed from `predict`."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Those of the Selection, for a model from a repository."""
    source: str = ""
    """Where the model came from, as in "hf:ORG/NAME@COMMIT"."""
    to_gpu: Callable[..., Any] | None = None
    """Only for built-in kinds, in a version for a GPU. It takes an onnxruntime session with its
    model and options, and returns the session to use instead."""
    has_effects: bool = False
    """The model has a network, so it must not be called with synthetic inputs."""
    hosts: tuple[str, ...] = ()
    """The host names of a web app."""
    health: str = ""
    """The health path of a web app."""
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The variables and secrets for a container. Other models have theirs in `os.environ`."""
    migrates: bool = True
    """Whether the load of a web app migrates Django's SQLite files."""


@dataclass(frozen=True, slots=True)
class Invoked:
    """MLflow's response to a request to /invocations."""

    status: int
    text: str
    """The body, or the message of an error."""
    error_code: str = ""
    cause: Exception | None = None
    """What the model's code has raised."""
    parameters: Sequence[str] = ()
    """The names of those that the request has given."""


class RowsRejected(Exception):
    """`predict` raises it if it knows which rows it cannot take. They get row errors, and it is
    called again with the others. `reasons`: by position in the batch."""

    def __init__(self, reasons: Mapping[int, str]) -> None:
        super().__init__(reasons[min(reasons)])
        self.reasons = reasons


@dataclass(frozen=True, slots=True)
class Truncation:
    count: Callable[..., int]
    """Takes a batch and the caller's parameters, as `predict` does, and returns how many of its
    rows are too long. It may raise InvalidArgument for the parameters."""
    tokens_max: int

    def note(self, truncated: int, count: int, *, is_all: bool = True) -> str:
        """`is_all`: False if more rows follow these `count`."""
        rows = (
            f"{truncated:,} of {'' if is_all else 'the first '}{count:,} inputs {'was' if truncated == 1 else 'were'}"
        )
        which = "the input was" if count == 1 and is_all else rows
        return f"{which} truncated to the limit of {self.tokens_max:,} tokens" if truncated else ""


@dataclass(frozen=True, slots=True)
class Predictor:
    """The result of `load`: a function, and what its library knows about it."""

    predict: Callable[..., Any]
    """Takes a batch, and returns an output for each row: an array, a list, a DataFrame, or a dict
    or tuple of these."""
    form: Form = "array"
    inputs: Sequence[TensorSpec] = ()
    """(): model.toml specifies them, or any are accepted. A frame has one for each column, or one
    whose `columns` name them."""
    labels: Sequence[str] = ()
    """The names of an output's values, for `top_k` in model.toml."""
    one_at_a_time: str = ""
    """Why rows cannot be batched; "": the batch-invariance check decides."""
    note: Callable[[Any], str] | None = None
    """Takes a batch, and returns a warning for the user, such as about an unseen category."""
    stated_version: str = ""
    """The version according to the model's file. TorchServe clients address the model by it."""
    independent: str = ""
    """Why each row's output is known to depend on that row alone, so that different requests may
    share a call. "": it is not known, and each request gets calls of its own."""
    is_graph: bool = False
    """The model is a graph of a library's operators. For it, passing the batch-invariance check
    counts as knowing that."""
    try_empty: bool = False
    """At deploy, look for bugs by calling a model of JSON values or files with an empty one."""
    stream: Callable[..., Iterator[Any]] | None = None
    """A generator that takes one item of a batch, and yields its output in chunks."""
    stream_only: bool = False
    """`predict` is never called: a row's output is its collected stream."""
    parameters: Sequence[Parameter] = ()
    """What callers may pass. `predict` and `stream` get those that a caller gives as keywords."""
    schema: Sequence[Column] = ()
    """For a frame without `inputs`: the columns whose types are known."""
    invoke: Callable[[bytes, str, Mapping[str, Any]], Invoked] | None = None
    """Only for MLflow: takes the body, content type and further parameters of a request to
    /invocations."""
    mlflow_version: str = ""
    fast: Callable[[Mapping[str, Any]], Any] | None = None
    """Tried before `predict`, with the arrays by input name, which it must not modify. It returns
    what `predict` would, or None to leave these rows to `predict`."""
    execution: str = ""
    """Whether a compiled form of the model runs, and why; for users to read."""
    note_takes_columns: bool = False
    """`note` gets a dict of arrays by column, which costs far less than a DataFrame."""
    task: str = ""
    """What the model does, by the name of the Hugging Face Hub, such as "text-classification"."""
    handlers: Mapping[str, Handler] = field(default_factory=dict)
    """By endpoint: what answers requests of the OpenAI API."""
    outputs: Sequence[TensorSpec] = ()
    """(): they are inferred from synthetic rows. With `independent`, no such rows are run."""
    yields: bool = False
    """`predict` is a generator, which yields between parts of a batch and returns its outputs. The
    timeout applies to each part, and a request that has expired is not finished."""
    truncation: Truncation | None = None
    """For a model that reads only a part of a long input. It takes the place of `note`."""
    stepwise: bool = False
    """For rows that may take hours each: `predict` and `stream` are Handlers. A Call has one row,
    and the parameters as its body. The body of the Reply is the output, and events are chunks."""
    concurrency: int = 1
    """How many rows a stepwise model works on at once."""
    source: str = ""
    """Where the model came from, if `Setup.source` cannot know it."""
    samples: Mapping[str, Any] = field(default_factory=dict)
    """By column: a JSON value that the model accepts, such as a known category, for its example
    request in /docs."""


@dataclass(frozen=True, slots=True)
class Kind:
    name: str
    find: Callable[[Path, str], Found | None]
    """Takes the deployed file or folder and the value of `--api`. Returns None for another kind.
    Raises InvalidArgument, with a workaround, for a model of this kind that cannot be served."""
    load: str
    """"module:function". The function takes a Setup and returns a Predictor."""
    runs_code: bool = True
    """Whether a model of this kind can run its deployer's code, or install packages."""
    select: Callable[[Repository, Choices], Selection | None] | None = None
    """As `find`, for a repository on the hub or in a folder. It is tried if no kind's `find`
    recognises a path."""
    listens: bool = False
    """Its engine does not start without a Unix socket, so the sandbox lets it listen on one."""
    one_process: bool = False
    """Its engine shares the cores among requests itself, so one process gets all of them."""
    libraries: tuple[str, ...] = ()
    """The modules that a spare process imports before it has a model. Idle models of a kind that
    names some may be unloaded, so they must hold no state, and be complete after `load`."""
    opens: Callable[[Mapping[str, Path]], Iterable[str]] | None = None
    """Takes a model's files by name, and returns those that `load` opens. A deploy warns of model
    files that these do not lead to. None: all of them, or for a built-in kind its entry."""
    fits_in_process: Callable[[Path], bool] = lambda folder: False
    """Only for built-in kinds: whether loading the model in this folder leaves the process as it
    is, so that a local model needs no child."""
