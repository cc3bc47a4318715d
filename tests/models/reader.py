# Somebody who follows a page of docs/, block by block.
from __future__ import annotations

import json
import re
import subprocess
import textwrap
from pathlib import Path
from typing import Any

DOCS = Path(__file__).parents[2] / "docs"
COMMANDS_LIMIT_S = 300


def blocks(page: str, section: str) -> list[str]:
    """The indented blocks below a heading of the page."""
    text = re.search(
        rf"^## {re.escape(section)}\n(.*?)(?=^## |\Z)", (DOCS / page).read_text("utf-8"), re.MULTILINE | re.DOTALL
    )
    assert text is not None, f"{page} has no section {section}"
    found = re.findall(r"(?:^ {4}.*\n(?:\n(?= {4}))?)+", text[1], re.MULTILINE)
    return [textwrap.dedent(block) for block in found]


def sections(page: str) -> list[str]:
    return re.findall(r"^## (.*)$", (DOCS / page).read_text("utf-8"), re.MULTILINE)


def follow(page: str, section: str) -> dict[str, Any]:
    """Do in the working directory what a section says, and return what its Python code has named.

    A block of commands begins with a known one, and a file with its name in a comment; others are
    Python.
    """
    names: dict[str, Any] = {}
    for block in blocks(page, section):
        if block.startswith(("idunno ", "touch ", "torch-model-archiver ")):
            done = subprocess.run(
                ["bash", "-ec", block], capture_output=True, text=True, timeout=COMMANDS_LIMIT_S, check=False
            )
            assert done.returncode == 0, f"{block}{done.stderr}"
        elif file := re.match(r"# (\S+\.(toml|py|txt|json))\n", block):
            Path(file[1]).parent.mkdir(parents=True, exist_ok=True)
            Path(file[1]).write_text(block.removeprefix(file[0]), encoding="utf-8")
        else:
            exec(compile(block, f"{page}: {section}", "exec"), names)
    return names


def answers(file: str = "answers.jsonl") -> list[Any]:
    """The outputs in a file of `idunno infer`."""
    rows = [json.loads(line) for line in Path(file).read_text("utf-8").splitlines()]
    assert rows
    assert not [row for row in rows if "error" in row]
    return [row["output"] for row in rows]
