"""The cluster and the local paths that a command means."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from idunno.cli.common.options import LOCAL, settings

if TYPE_CHECKING:
    from idunno.node.directory.lost_address import LostAddress


def dir_option[F: Callable[..., Any]](help: str, name: str = "directory", **attributes: Any) -> Callable[[F], F]:
    """The option --dir, which the command gets as the argument `name`."""
    return click.option("--dir", name, type=LOCAL, metavar="DIR", help=help, **attributes)


def named_cluster() -> str:
    """The WHERE of --cluster or $IDUNNO_CLUSTER; "" if neither names one."""
    return settings().cluster or os.environ.get("IDUNNO_CLUSTER", "")


def home_directory() -> Path:
    """$IDUNNO_HOME or ~/.idunno. Raises InvalidArgument."""
    from idunno.client.connection.locate import home

    return home(os.environ)


def lost_own_address(is_unreached: Callable[[str], bool] = lambda _: False) -> LostAddress | None:
    """If WHERE is the directory of a node whose address this machine no longer has: what to say.
    `is_unreached` tells by a node's name whether others cannot reach it."""
    where = named_cluster()
    if not where or not os.path.exists(full_path(where) / "node.toml"):
        return None
    from idunno.node.directory.lost_address import lost_address_in

    return lost_address_in(full_path(where), is_unreached)


def full_path(given: str | Path) -> Path:
    """The absolute form of a path that may begin with ~."""
    from idunno.client.connection.locate import expanded

    return expanded(given).absolute()
