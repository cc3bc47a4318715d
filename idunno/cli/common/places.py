"""The cluster and the local paths that a command means."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from idunno.cli.common.options import LOCAL, F, settings


def dir_option(help: str, name: str = "directory", **attributes: Any) -> Callable[[F], F]:
    """The option --dir, which the command gets as the argument `name`."""
    return click.option("--dir", name, type=LOCAL, metavar="DIR", help=help, **attributes)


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
