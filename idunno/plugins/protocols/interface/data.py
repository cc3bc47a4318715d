"""The values that protocols and the gateway exchange."""

# A version of a model, its limits, and the types of its tensors that are not numbers.
from idunno.gateway.inference.core.request import DEADLINE_MAX_S, ROWS_MAX, ModelRoute
from idunno.models.parameters import CONTRIBUTION_OUTPUTS
from idunno.models.signature import Signature, TensorSpec, declares_tensors, row_size, takes_raw
from idunno.models.signature import BYTES, IMAGE, JSON, TEXT, call_timeout_s, call_timeout_warning

# What a model gets: a body that its process reads, or packed numbers. And what it returns.
from idunno.gateway.inference.core.packing import ITEM_BYTES, STRUCT_CODES, typed_json_kind
from idunno.gateway.inference.core.request import Body, Outputs, PackedRows, Tensor, parts_of

# The APIs that a model's process speaks itself: OpenAI's, and MLflow's /invocations.
from idunno.models import invocations, openai, request_fields

# Texts for clients.
from idunno.base.text import join_notes
from idunno.base.version import VERSION
