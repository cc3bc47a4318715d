# What `select` has read from a repository's configuration, as `load` gets it.
#
# Rule 1: deployed models store these structs. A new field needs a default.
from __future__ import annotations

from typing import Annotated, Any, Final, TypeVar

import msgspec

from idunno.plugins.runtimes.interface import InvalidArgument, Repository

EMBEDDINGS: Final = "feature-extraction"
RANKING: Final = "text-ranking"
CLASSIFICATION: Final = "text-classification"
ZERO_SHOT: Final = "zero-shot-classification"
ENTITIES: Final = "token-classification"
ANSWERS: Final = "question-answering"
HEADS: Final = {
    EMBEDDINGS: "hidden",
    RANKING: "sequence",
    CLASSIFICATION: "sequence",
    ZERO_SHOT: "sequence",
    ENTITIES: "token",
    ANSWERS: "span",
}
"""What the graph returns for each task: the last hidden state, logits for each text or token, or
each token's logits as the start and as the end of an answer."""
OWN_POOLING: Final = "its own"
"""The graph pools, and returns the text's vector as that of a single token."""

T = TypeVar("T")
Count = Annotated[int, msgspec.Meta(ge=1)]


class Bert(msgspec.Struct, frozen=True):
    """A model whose graph is written from its weights. The names are those of config.json."""

    model_type: str
    num_hidden_layers: Count = 12
    num_attention_heads: Count = 12
    hidden_act: str = "gelu"
    layer_norm_eps: float = 1e-12
    pad_token_id: int = 1


class Tokenization(msgspec.Struct, frozen=True):
    file: str
    """A tokenizer.json, or the vocab.txt of a WordPiece tokenizer."""
    tokens_max: int
    """For a text or a pair, with the special tokens."""
    family: str = ""
    """The tokenizer's class, if transformers configures it from `config`; "": `file` has it all."""
    config: dict[str, Any] = {}
    has_types: bool = True
    """Whether the second text of a pair has a token type of its own."""
    keeps_end: bool = False
    lower_case: bool = False
    pad_id: int = 0


class Layer(msgspec.Struct, frozen=True):
    """A module of sentence-transformers after the pooling."""

    weights: str = ""
    """The file of a Dense module; "": it is a Normalize module."""
    activation: str = "Identity"
    has_residual: bool = False


class Embedding(msgspec.Struct, frozen=True):
    pooling: tuple[str, ...] = ()
    include_prompt: bool = True
    layers: tuple[Layer, ...] = ()
    dimensions: int | None = None
    """Vectors are cut to this length at the end."""


class Settings(msgspec.Struct, frozen=True):
    task: str
    tokenization: Tokenization
    weights: tuple[str, ...]
    """Safetensors files, or one ONNX file."""
    bert: Bert | None = None
    """None: `weights` is an ONNX file."""
    is_int8: bool = False
    embedding: Embedding = Embedding()
    prompts: dict[str, str] = {}
    default_prompt: str = ""
    labels: tuple[str, ...] = ()
    activation: str = "Identity"
    """Of the logits of a reranker or a text classifier."""
    takes_pairs: bool = False
    hidden_size: int = 0
    """0: config.json does not say."""


def read(repository: Repository, name: str, type_: type[T]) -> T:
    """A configuration file; without one, the defaults. Raises InvalidArgument."""
    return checked(repository.json(name), type_, f"{name} of {repository.name}")


def checked(value: object, type_: type[T], what: str) -> T:
    """Raises InvalidArgument."""
    try:
        return msgspec.convert(value, type_, strict=False)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"{what} is not valid: {error}") from error
