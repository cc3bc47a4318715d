# The one way from a model runtime into the core. docs/reference/plugins.md explains the main types.
#
# A runtime is a `Kind` in NAME/find.py, which registry.py lists, and a loader in NAME/load.py. This
# module has what both need. The others are for one process or one sort of model, so that none
# imports more than it uses:
#
#   finding    recognising a model's files, in the client; no NumPy
#   loading    running a model, in its process
#   arrays     rows as arrays: cells, categories and images
#   compiling  compiled models: the tree kernel, and hooks into libraries
#   chat       chat models
from idunno.base.errors import Cancelled, Exhausted, InvalidArgument, ModelFailed
from idunno.base.text import join_notes, one_line, some_of
from idunno.models import configs, model_toml, objects
from idunno.models.columns import listed
from idunno.models.kinds.interface import (
    EXPECT,
    ROW_WISE,
    Form,
    Found,
    Invoked,
    Kind,
    ModelFile,
    Predictor,
    RowsRejected,
    Setup,
    Truncation,
)
from idunno.models.kinds.repositories import CONFIG, Choices, Conversion, Repository, Selection, config_of
from idunno.models.openai import (
    CHAT,
    COMPLETIONS,
    COUNT_ONLY,
    EMBEDDINGS,
    PREFILL,
    RERANK,
    TRANSCRIPTIONS,
    WAIT,
    ApiError,
    Call,
    Handler,
    Reply,
    SlotReport,
    Steps,
    Wait,
    finish,
    refuse_token_ids,
)
from idunno.models.parts import Parts
from idunno.models.requirements import CONSTRAINT, NO_DEPS
from idunno.models.signature import (
    ARRAY,
    BYTES,
    COMPILED,
    DATETIME,
    JSON,
    SPEECH,
    TEXT,
    Column,
    ImagePreprocessing,
    Parameter,
    Signature,
    TensorSpec,
    Training,
    type_name,
)
from idunno.models.timeouts import CALL_S

__all__ = [  # noqa: RUF022
    # Errors, and pieces of their messages.
    "Cancelled", "Exhausted", "InvalidArgument", "ModelFailed", "join_notes", "one_line", "some_of", "listed",
    # A kind, what its `find` returns, and what its `load` takes and returns.
    "EXPECT", "ROW_WISE", "Form", "Found", "Invoked", "Kind", "ModelFile", "Predictor", "RowsRejected", "Setup",
    "Truncation",
    # The same for `select`, on a repository of the Hugging Face Hub.
    "CONFIG", "Choices", "Conversion", "Repository", "Selection", "config_of",
    # Special lines of requirements, and the default timeout of a call.
    "CONSTRAINT", "NO_DEPS", "CALL_S",
    # Inputs, outputs and parameters.
    "ARRAY", "BYTES", "COMPILED", "DATETIME", "JSON", "SPEECH", "TEXT", "Column", "ImagePreprocessing", "Parameter",
    "Signature", "TensorSpec", "Training", "type_name",
    # The settings beside a model: model.toml, the configs of transformers, and those of an object.
    "configs", "model_toml", "objects", "Parts",
    # Handlers of the OpenAI API.
    "CHAT", "COMPLETIONS", "COUNT_ONLY", "EMBEDDINGS", "PREFILL", "RERANK", "TRANSCRIPTIONS", "WAIT", "ApiError",
    "Call", "Handler", "Reply", "SlotReport", "Steps", "Wait", "finish", "refuse_token_ids",
]  # fmt: skip
