"""Options and confirmation for commands by which an admin may become the owner of a model."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import click

from idunno.cli.common.running import agree, can_ask, note, work

KEEP_OWNER: Final[Callable[[Any], Any]] = click.option(
    "--keep-owner", is_flag=True, help="As an admin, leave another user's model to its owner."
)


def ask_before_taking(model: str) -> None:
    """On a terminal, ask whether a new version may change the model's owner. Raises Exit."""

    from idunno.client.serving.model_files import displaced_owner

    if can_ask() and (name := work(lambda cluster: displaced_owner(cluster, model))):
        note(f"{model} belongs to {name}, who could no longer change it; --keep-owner leaves it to {name}")
        agree(f"Become the owner of {model}?")
