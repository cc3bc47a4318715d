"""For `load`, in the model's process."""

from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group
from idunno.models import request_fields
from idunno.models.parameters import shown_default
from idunno.runner.adapters.batches import batch_of, by_column
from idunno.runner.adapters.built_in import BuiltInPredictor, extended, public_fields
from idunno.runner.interface.contributions import NO_EXPLAINER, Contributions, Explainer
from idunno.runner.interface.model import CallContext, Results
from idunno.runner.interface.model_code import enter, imported, signature_of, waited
from idunno.runner.signatures.graphs import GraphModel

__all__ = [  # noqa: RUF022
    # A Predictor with the fields that only built-in kinds have.
    "BuiltInPredictor", "extended", "public_fields", "NO_EXPLAINER", "Contributions", "Explainer",
    # In its place, a model that declares its tensors.
    "Group", "CallContext", "Results", "GraphModel",
    # The batch that `predict` gets.
    "Frame", "batch_of", "by_column",
    # Python code that a model brings.
    "enter", "imported", "signature_of", "waited",
    # Parameters, and the fields of requests that a model must refuse.
    "request_fields", "shown_default",
]  # fmt: skip
