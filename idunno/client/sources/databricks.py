"""The credentials of a Databricks notebook or job, as variables for MLflow's process.

There MLflow gets its token from `dbutils`, and its registry from the Spark session. A child process
has neither."""

from __future__ import annotations

import logging
import os
from typing import Final

log = logging.getLogger("idunno.client")

RUNTIME_VARIABLES: Final = ("DATABRICKS_RUNTIME_VERSION", "DATABRICKS_ENV_VERSION")
RUNTIME_FILE: Final = "/databricks/DBR_VERSION"
"""MLflow recognizes Databricks by any of these. Asking it would cost every client its import."""


def child_variables(*, of_registry: bool) -> dict[str, str]:
    """Those for the registry, or else for the tracking server: the two may be different workspaces.
    Empty outside Databricks, and for other servers. It blocks."""
    if not any(map(os.environ.get, RUNTIME_VARIABLES)) and not os.path.exists(RUNTIME_FILE):
        return {}
    import mlflow
    from mlflow.utils.databricks_utils import get_databricks_env_vars

    server = mlflow.get_registry_uri() if of_registry else mlflow.get_tracking_uri()
    scheme, separator, profile = server.partition("://")
    if scheme not in ("databricks", "databricks-uc"):
        return {}
    try:
        credentials = get_databricks_env_vars(f"databricks{separator}{profile}")
    except Exception as error:  # noqa: BLE001 - also those of Py4J; the child may have another way to log in
        log.warning("the credentials of Databricks cannot be passed to MLflow (%s)", type(error).__name__)
        return {"MLFLOW_REGISTRY_URI": server}
    return {**credentials, "MLFLOW_REGISTRY_URI": scheme}
