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
#   endpoints  handlers of the OpenAI API
#   chat       chat models

# Errors, and pieces of their messages.
from idunno.base.errors import Cancelled, Exhausted, InvalidArgument, ModelFailed
from idunno.base.text import join_notes, one_line, some_of
from idunno.models.columns import listed

# A kind, and what its `find` and `select` take and return.
from idunno.models.kinds.interface import Found, Kind, ModelFile
from idunno.models.kinds.repositories import CONFIG, Choices, Conversion, Repository, Selection, config_of

# What its `load` takes and returns.
from idunno.models.kinds.interface import EXPECT, ROW_WISE, Form, Invoked, Predictor, RowsRejected, Setup, Truncation

# The types of inputs and outputs, and the parts of a signature.
from idunno.models.signature import ARRAY, BYTES, COMPILED, DATETIME, JSON, SPEECH, TEXT, type_name
from idunno.models.signature import Column, ImagePreprocessing, Parameter, Signature, TensorSpec, Training

# The settings beside a model: model.toml, the configs of transformers, and those of an object.
from idunno.models import configs, model_toml, objects
from idunno.models.parts import Parts
