"""For models that answer the OpenAI API."""

# The endpoints, and what their handlers are made of.
from idunno.models.openai import CHAT, COMPLETIONS, COUNT_ONLY, EMBEDDINGS, PREFILL, RERANK, TRANSCRIPTIONS
from idunno.models.openai import WAIT, ApiError, Call, Handler, Reply, SlotReport, Steps, Wait, finish, refuse_token_ids

# The fields of requests that a model must refuse.
from idunno.models import request_fields
