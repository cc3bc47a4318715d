# Errors are read by who typed a command and by who wrote a program: an option of the command line
# is no advice for both.
from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import idunno

PARTS = ("client", "coordinator", "fs", "grep", "scheduler", "sdfs", "wire")


def texts(node: ast.AST) -> Iterator[str]:
    """Each string below `node`, whole, with {} for what is put into it; no docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


@pytest.mark.slow
@pytest.mark.parametrize("part", PARTS)
def test_no_error_speaks_of_an_option_outside_a_whole_command(part: str) -> None:
    for path in Path(idunno.__file__).parent.joinpath(part).rglob("*.py"):
        for text in texts(ast.parse(path.read_text())):
            if {"containers", "fetching"} & {path.stem, path.parent.name} and re.fullmatch(r"--[a-z-]+(=\S+)?", text):
                continue  # no message, but a word such as an engine's argument
            assert not re.search(r"(?<!-)--[a-z]", re.sub("`[^`]*`", "", text)), f"{path}: {text}"
