"""The option of commands by which an admin may become the owner of a model."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import click

KEEP_OWNER: Final[Callable[[Any], Any]] = click.option(
    "--keep-owner", is_flag=True, help="As an admin, leave another user's model to its owner."
)
