"""For `load`, in the model's process."""

# A Predictor with the fields that only built-in kinds have.
from idunno.runner.adapters.built_in import BuiltInPredictor, extended, public_fields
from idunno.runner.interface.contributions import NO_EXPLAINER, Contributions, Explainer

# In its place, a model that declares its tensors, and what its `run` takes and returns.
from idunno.runner.signatures.graphs import GraphModel
from idunno.inputs.tensors.feeds import Group
from idunno.runner.interface.model import CallContext, Results

# The batch that `predict` gets.
from idunno.inputs.tables.frames import Frame
from idunno.runner.adapters.batches import batch_of, by_column

# Python code that a model brings.
from idunno.runner.interface.model_code import enter, imported, signature_of, waited
