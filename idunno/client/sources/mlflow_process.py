"""The process that talks to MLflow for a client. It resolves a URI, or with a folder downloads it,
and prints a Response. It ends when its standard input closes, so it never outlives the client."""

from __future__ import annotations

import os
import re
import sys
import threading
from typing import Any, Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.base.text import one_line
from idunno.client.sources.mlflow import URI, Response

SECRETS: Final = (
    "MLFLOW_TRACKING_PASSWORD",
    "MLFLOW_TRACKING_TOKEN",
    "DATABRICKS_TOKEN",
    "DATABRICKS_PASSWORD",
    "DATABRICKS_CLIENT_SECRET",
)


def resolve(client: Any, uri: str) -> Response:
    named = URI.fullmatch(uri)
    assert named is not None
    if named["name"]:
        version = _registered(client, named)
        source = f"models:/{named['name']}/{version.version}"
        _check_ready(source, version.status)
        # Numbers start again if the model is deleted, and are the same in another registry.
        return Response(source, source, f"{source} {version.creation_timestamp}", "" if named["version"] else uri)
    if named["logged"] and not hasattr(client, "get_logged_model"):
        raise InvalidArgument(f"{uri} is a logged model, which MLflow 2 cannot read: install MLflow 3")
    logged = client.get_logged_model(named["logged"]) if named["logged"] else _logged_by_run(client, named)
    if logged is None:  # plain artifacts, which can be overwritten
        return Response(uri, uri)
    _check_ready(uri, logged.status)
    return Response(f"models:/{logged.model_id}", uri, logged.model_id)


def _registered(client: Any, named: re.Match[str]) -> Any:
    name, stage = named["name"], named["stage"]
    if named["alias"]:
        return client.get_model_version_by_alias(name, named["alias"])
    if named["version"]:
        return client.get_model_version(name, named["version"])
    if versions := client.get_latest_versions(name, None if stage.lower() == "latest" else [stage]):
        return max(versions, key=lambda version: int(version.version))
    raise NotFound(f"{name} has no version at the stage {stage} in MLflow: name an alias or a version")


def _logged_by_run(client: Any, named: re.Match[str]) -> Any:
    """The newest of that name. MLflow's download of a runs:/ URI finds it too, but hides errors."""
    outputs = getattr(client.get_run(named["run"]), "outputs", None)  # MLflow 2 has none
    models = []
    for output in outputs.model_outputs if outputs else ():
        try:
            models.append(client.get_logged_model(output.model_id))
        except Exception as error:
            if getattr(error, "error_code", "") != "RESOURCE_DOES_NOT_EXIST":  # else it was deleted
                raise
    alike = (model for model in models if model.name == named["path"])
    return max(alike, key=lambda model: model.creation_timestamp, default=None)


def _check_ready(uri: str, status: object) -> None:
    if str(status) != "READY":
        raise Unavailable(f"{uri} is {status} in MLflow: wait until it is READY, or log it again")


def failure(uri: str, error: Exception) -> IdunnoError:
    """Without secrets: libraries quote headers and URLs in their errors."""
    text = re.sub(r"(?<=://)\S*@|\?\w[\w-]*=\S*", "", str(error))
    for secret in (part for name in SECRETS for part in os.environ.get(name, "").split()):
        text = text.replace(secret, "***")
    text = one_line(text, characters_max=600).rstrip(".")
    code = getattr(error, "error_code", "")
    if code in ("UNAUTHENTICATED", "PERMISSION_DENIED", "CUSTOMER_UNAUTHORIZED"):
        step = "set MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD"
        return PermissionDenied(f"MLflow refuses to give {uri} ({text}): {step}")
    if code in ("RESOURCE_DOES_NOT_EXIST", "INVALID_PARAMETER_VALUE"):  # the latter for a missing alias
        return NotFound(f"MLflow has no {uri} ({text}): check the name, and MLFLOW_TRACKING_URI")
    if isinstance(error, ImportError):
        return InvalidArgument(f"MLflow needs another package to read {uri} ({text}): install it")
    return Unavailable(f"{uri} cannot be read from MLflow ({text}): check MLFLOW_TRACKING_URI and the server")


def _respond(uri: str, folder: str) -> Response:
    try:
        import mlflow

        if folder:
            return Response(mlflow.artifacts.download_artifacts(uri, dst_path=folder))
        return resolve(mlflow.MlflowClient(), uri)
    except Exception as error:  # noqa: BLE001 - each artifact store has its own
        known = error if isinstance(error, IdunnoError) else failure(uri, error)
        return Response(code=known.code, error=str(known))


def main() -> None:
    responses = os.dup(1)
    os.dup2(2, 1)  # what libraries print is no response

    def work() -> None:
        with open(responses, "wb") as file:
            file.write(msgspec.json.encode(_respond(*sys.argv[1:])) + b"\n")

    threading.Thread(target=work).start()
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    main()
