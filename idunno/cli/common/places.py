"""The cluster and the local paths that a command means."""

from __future__ import annotations

import os
from pathlib import Path

from idunno.cli.common.options import settings


def named_cluster() -> str:
    """The WHERE of --cluster or $IDUNNO_CLUSTER; "" if neither names one."""
    return settings().cluster or os.environ.get("IDUNNO_CLUSTER", "")


def home_directory() -> Path:
    """$IDUNNO_HOME or ~/.idunno. Raises InvalidArgument."""
    from idunno.client.connection.locate import home

    return home(os.environ)


def full_path(given: str | Path) -> Path:
    """The absolute form of a path that may begin with ~."""
    from idunno.client.connection.locate import expanded

    return expanded(given).absolute()
