"""Starts an everyday command without building all the others."""

from __future__ import annotations

import gc
from collections.abc import Sequence
from importlib import import_module
from typing import Final

import click

MODULES: Final = {
    "files": ("put", "get", "ls"),
    "jobs": ("infer", "jobs", "results"),
    "local_nodes": ("up", "down"),
    "members": ("status", "members"),
    "models": ("deploy", "models"),
    "predictions": ("predict",),
}
"""The everyday commands, by their module in commands/. None of them runs another command."""
COLLECT_AFTER_OBJECTS: Final = 50_000
"""They import libraries as they go, and each garbage collection would search those in vain."""


def load_commands(arguments: Sequence[str]) -> click.Group:
    """Import a group that can run this command line."""
    for module, names in MODULES.items():
        if arguments and arguments[0] in names:
            gc.set_threshold(COLLECT_AFTER_OBJECTS)
            return click.Group("idunno", import_module(f"idunno.cli.commands.{module}").COMMANDS)
    from idunno.cli.root import cli

    return cli
