"""The installers besides pip: which one a list belongs to, and its command."""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path
from typing import Final

from idunno.base.text import document_text
from idunno.planner.packages.selection import MAIN, Selection

FILES: Final = {
    "uv": ("uv.lock", "pyproject.toml", "uv.toml"),
    "poetry": ("poetry.lock", "pyproject.toml"),
    "pipenv": ("Pipfile.lock", "Pipfile"),
    "pdm": ("pdm.lock", "pyproject.toml"),
}
"""What each one reads: its lock, the list that is locked, and its settings."""
BESIDE: Final = {"pdm": "hishel<2"}
"""PDM 2.29 allows hishel 2, and fails with it."""
AT_RUN_TIME: Final = {"uv": {"UV_NO_SYNC": "1"}, "pdm": {"PDM_CHECK_UPDATE": "false"}}
"""For a command such as `uv run`, which has no network."""
_SECTIONS: Final = {
    "poetry": r"\[tool\.poetry\.(dependencies|source|group)",
    "uv": r"\[tool\.uv\.(sources|index|workspace)|(?m:^override-dependencies)",
    "pdm": r"\[tool\.pdm\.(source|resolution)",
}
"""The parts of a pyproject.toml that pip would ignore."""


def tool_of(file: Path) -> str:
    """ "" for pip. Raises OSError."""
    if is_pylock(file):
        return "uv"
    if file.name != "pyproject.toml":
        return next((tool for tool, names in FILES.items() if file.name in names), "")
    if file.with_name("pdm.lock").is_file():
        return "pdm"
    text = document_text(file.read_bytes(), "replace")
    return next((tool for tool, sign in _SECTIONS.items() if re.search(sign, text)), "")


def is_pylock(file: Path) -> bool:
    return bool(re.fullmatch(r"pylock\.(.*\.)?toml", file.name))


def arguments(
    tool: str,
    file: Path,
    selection: Selection,
    *,
    is_locked: bool,
    member: str = "",
    later: Collection[str] | None = None,
) -> list[str]:
    """Those that install all but the project's own code. `member`: of uv's workspace. `later`: the
    local packages that are installed after the code; None: the list has no local package."""
    groups = [name for name in selection.groups if name != MAIN]
    flags = [*(f"--group={name}" for name in groups), *(f"--extra={name}" for name in selection.extras)]
    if is_pylock(file):
        return ["pip", "install", "--compile-bytecode", "-r", file.name, *flags]
    if tool == "uv":
        flags += ["--frozen"] if is_locked else []
        flags += [f"--package={member}"] if member else []
        skipped = ["--no-install-local"]  # it also skips wheels and source archives
        if later is not None:
            skipped = ["--no-install-workspace", *(f"--no-install-package={name}" for name in later)]
        return ["sync", "--inexact", "--compile-bytecode", *skipped, "--no-default-groups", *flags]
    if tool == "poetry":
        extras = [f"--extras={name}" for name in selection.extras]
        return ["install", "--no-root", "--no-directory", "--compile", f"--only={','.join([MAIN, *groups])}", *extras]
    verb = "sync" if is_locked else "install"
    if tool == "pipenv":
        categories = ["packages", *("dev-packages" if name == "dev" else name for name in groups)]
        return [verb, f"--categories={' '.join(categories)}"] if groups else [verb]
    chosen = [f"--group={name}" for name in (*groups, *selection.extras)]
    return [verb, "--no-self", *([] if groups else ["--prod"]), *chosen]
