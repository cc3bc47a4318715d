# Runs the examples of a manual page, block by block, as a reader would.
from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from idunno.cli.commands import docs

DOCS = Path(__file__).parents[2] / "docs"
COMMANDS_LIMIT_S = 300
ADDRESS = "localhost:8000"
"""The HTTP address that the pages use."""


def fenced(page: str, section: str | None = None) -> list[tuple[str, str]]:
    """The language and the code of each block in a section with its subsections, or in the whole
    page."""
    text = (DOCS / page).read_text("utf-8")
    if section is not None:
        text = docs.section(text, docs.anchor_of(section))
    return re.findall(r"^```(\w+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def blocks(page: str, section: str | None = None, language: str | None = None) -> list[str]:
    return [code for its_language, code in fenced(page, section) if language in (None, its_language)]


def sections(page: str) -> list[str]:
    return re.findall(r"^## (.*)$", (DOCS / page).read_text("utf-8"), re.MULTILINE)


def shell(commands: str, address: str = ADDRESS) -> str:
    """Run the commands and return their standard output."""
    script = commands.replace(ADDRESS, address)
    done = subprocess.run(
        ["bash", "-ec", script], capture_output=True, text=True, timeout=COMMANDS_LIMIT_S, check=False
    )
    assert done.returncode == 0, f"{script}{done.stderr}"
    return done.stdout


def matches(shown: str, output: str) -> bool:
    """Whether the output is what a page shows, in which `...` stands for anything."""
    return re.fullmatch(".*".join(map(re.escape, shown.split("..."))), output.strip()) is not None


def follow(page: str, section: str, address: str = ADDRESS, *, check: bool = False) -> dict[str, Any]:
    """Run a section in the working directory, and return the globals of its Python code.

    A block that begins with a file name in a comment is saved as that file. With `check`, the
    comment that ends a block of commands must match their last line of output.
    """
    names: dict[str, Any] = {}
    for language, code in fenced(page, section):
        if file := re.match(r"(?:#|//) (\S+\.(toml|py|txt|csv|java))\n", code):
            Path(file[1]).parent.mkdir(parents=True, exist_ok=True)
            Path(file[1]).write_text(code.removeprefix(file[0]), encoding="utf-8")
        elif language == "bash":
            output, last = shell(code, address), code.splitlines()[-1]
            if check and last.startswith("# "):
                assert matches(last.removeprefix("# "), output.splitlines()[-1]), f"{code}{output}"
        else:
            assert language == "python", f"{page}: cannot run {code}"
            exec(compile(code, f"{page}: {section}", "exec"), names)
    return names


def answers(file: str = "predictions.jsonl") -> list[Any]:
    """The outputs in a file of `idunno infer`."""
    rows = [json.loads(line) for line in Path(file).read_text("utf-8").splitlines()]
    assert rows
    assert not [row for row in rows if "error" in row]
    return [row["output"] for row in rows]
