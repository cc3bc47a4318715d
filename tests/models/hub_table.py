# Writes the docs' table of hub models from the comparisons that have passed.
from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/reference/hub-models.md"
RULE = "| --- | --- | --- | --- |\n"


def update(compared):
    """Replace the rows of these models, and keep the others: a run may select a few tests."""
    before, _, rest = PAGE.read_text().partition(RULE)
    table, _, after = f"\n{rest}".partition("\n\n")
    rows = {tuple(line.strip("| ").split(" | ")[:2]): line for line in table.splitlines() if line}
    for model, task, reference, _ in compared:
        found = [one[3] for one in compared if one[:2] == (model, task) and one[3] is not None]
        difference = "equal text" if not found else f"{max(found):.0e}".replace("e-0", "e-") if max(found) else "0"
        rows[f"`{model}`", task] = f"| `{model}` | {task} | {with_version(reference)} | {difference} |"
    lines = [rows[key] for key in sorted(rows, key=lambda key: (key[1], key[0].lower()))]
    PAGE.write_text(before + RULE + "\n".join(lines) + "\n\n" + after)
    return PAGE


def with_version(library):
    try:
        return f"{library} {version(library)}"
    except PackageNotFoundError, ValueError:  # it is no package's name
        return library
