# Answers a request to /invocations with the scoring code of the model's own MLflow release, so that
# every payload is read and every response is written as by MLflow's server.
from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, Final

from idunno.plugins.runtimes.interface import Invoked

_QUOTED_DATA: Final = re.compile(
    r"(?s)(?:Failed to predict data '|(?<=schema of data ')).*?(?:'\. \nError: |(?=' with))"
)
"""MLflow prints the whole input before the cause of an error."""


class Scoring:
    """Stands in for the PyFuncModel, to see what MLflow passes and what the model raises."""

    def __init__(self, model: Any, predict: Callable[..., Any]) -> None:
        self.metadata, self._predict = model.metadata, predict
        self._params: dict[str, Any] = {}
        self._error: Exception | None = None

    def predict(self, data: Any, params: Any = None) -> Any:
        import mlflow

        if not isinstance(params, dict | None):
            raise mlflow.MlflowException.invalid_parameter_value("params must be an object")
        if twice := self._params.keys() & (params or {}).keys():
            raise mlflow.MlflowException.invalid_parameter_value(f"the request gives {', '.join(twice)} twice")
        self._params |= params or {}
        try:
            return self._predict(data, **self._params)
        except Exception as error:
            self._error = None if isinstance(error, mlflow.MlflowException) else error
            raise

    def invoke(self, content: bytes, content_type: str, params: Mapping[str, Any]) -> Invoked:
        self._params, self._error = dict(params), None
        status, body = self._respond(content, content_type)
        cause, self._error = self._error, None
        if status == 200:
            return Invoked(status, body, parameters=tuple(self._params))
        error = json.loads(body) if body.startswith("{") else {"message": body}
        return Invoked(status, _QUOTED_DATA.sub("", error["message"]), error.get("error_code", ""), cause)

    def _respond(self, content: bytes, content_type: str) -> tuple[int, str]:
        import mlflow
        from mlflow.pyfunc import scoring_server

        if not hasattr(scoring_server, "invocations"):  # older releases have it only as a route of Flask
            response = self._flask_client.post("/invocations", data=content, content_type=content_type)
            return response.status_code, response.get_data(as_text=True)
        try:
            found = scoring_server.invocations(content, content_type, self, self.metadata.get_input_schema())
        except mlflow.MlflowException as error:
            return error.get_http_status_code(), error.serialize_as_json()
        return found.status, found.response

    @cached_property
    def _flask_client(self) -> Any:
        from mlflow.pyfunc import scoring_server

        return scoring_server.init(self).test_client()
