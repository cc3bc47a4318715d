# What a kind of model is. Plug-ins and built-in kinds are written
# against this file (docs/plugins.md).
#
# Rule 1: `find` runs where the user deploys, outside any sandbox. It only reads files: it imports,
#         unpickles and evaluates nothing of a model.
# Rule 2: `load` is named by a text, so that its library is imported only in the model's process.
from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeAlias

from idunno.models.signature import Signature, TensorSpec

Form: TypeAlias = Literal["array", "arrays", "frame", "texts", "pictures", "bytes", "values"]
"""What a batch is: a numpy array, a dict of them by input, a pandas DataFrame, or a list of texts,
of Pillow's images, of bytes or of JSON values."""


@dataclass(frozen=True, slots=True)
class ModelFile:
    path: Path | None
    """None: the file is made for this deploy, and `content` has it."""
    name: str
    """In the model's folder on the workers."""
    size: int
    content: bytes = b""


@dataclass(frozen=True, slots=True)
class Found:
    """A model that a kind has recognised."""

    files: Sequence[ModelFile]
    entry: str = ""
    """The name of the file or folder that `load` opens; "": the model's whole folder."""
    api: str = ""
    """The entry point that answers, if the model has several."""
    requirements: Sequence[str] = ()
    """They count if `files` has no requirements.txt."""
    notes: Sequence[str] = ()
    """What the user should know before the model is served."""


@dataclass(frozen=True, slots=True)
class Setup:
    """What `load` gets."""

    folder: Path
    entry: Path
    api: str = ""
    threads: int = 1
    contract: Signature | None = None
    """What an earlier load has settled. A Predictor need not look at it, nor at `prove`."""
    prove: bool = True
    watchdog: Callable[[], AbstractContextManager[None]] = nullcontext
    """Around each call with synthetic inputs. It ends the process if the call takes too long."""

    @property
    def signature(self) -> Signature | None:
        return self.contract


@dataclass(frozen=True, slots=True)
class Predictor:
    """What `load` returns: a function, and what the library knows of it."""

    predict: Callable[[Any], Any]
    """Takes a batch, and returns an answer for each query: an array, a list, a DataFrame, or a dict
    or tuple of these."""
    form: Form = "array"
    inputs: Sequence[TensorSpec] = ()
    """(): model.toml says them, or any are taken. A frame has one for each column, or one whose
    `columns` name them."""
    labels: Sequence[str] = ()
    """The names of an output's values, for `top_k` in model.toml."""
    one_at_a_time: str = ""
    """Why queries cannot run together; "": the proof decides."""
    note: Callable[[Any], str] | None = None
    """Takes a batch, and returns what the user should hear of it, such as a category that is
    new."""
    stated_version: str = ""
    """What the model's file calls its version. Clients of TorchServe ask by it."""
    independent: str = ""
    """Why each row's output is known to depend on that row alone, so that different requests may
    share a call. "": it is not known, and each request gets calls of its own."""
    is_graph: bool = False
    """The model is a graph of a library's operators. For it, passing the batch-invariance check
    counts as knowing that."""


@dataclass(frozen=True, slots=True)
class Kind:
    name: str
    find: Callable[[Path, str], Found | None]
    """Gets the file or folder that is deployed, and what `--api` says. None: it is of another kind.
    Raises InvalidArgument, with the way out, for one of this kind that cannot be served."""
    load: str
    """"module:function". The function takes a Setup and returns a Predictor."""
    runs_code: bool = True
    """Whether a model of this kind can run code of its deployer, or bring packages."""
