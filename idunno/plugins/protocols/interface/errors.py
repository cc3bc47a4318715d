"""Errors. Each has an HTTP status."""

from idunno.base.errors import IdunnoError

# The client's fault, and the cluster's or a model's.
from idunno.base.errors import Conflict, DecodeError, InvalidArgument, NotFound, PermissionDenied, TooLarge
from idunno.base.errors import DeadlineExceeded, ModelFailed, NotReady
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute, Unsupported

# With the fields that OpenAI's clients read.
from idunno.models.openai import ApiError
