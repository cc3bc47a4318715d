"""Projects with a list of packages, and what a deploy stores of it."""

from __future__ import annotations

from idunno.models.kinds.files import files_in
from idunno.models.requirements import CONSTRAINT, applies, read_requirements
from idunno.planner.packages.choosing import packages_of
from idunno.planner.runs.options import ProjectOptions

PYPI, PRIVATE = "https://pypi.org/simple", "https://me:token@packages.example/simple"


def entries(table, shared="", **packages):
    return "".join(
        f'[[{table}]]\nname = "{name}"\nversion = "1"\n{shared}\n{rest}\n' for name, rest in packages.items()
    )


def packages(root, files, encoding="utf-8", is_discovered=True, **options):
    for name, text in {"app.py": "", **files}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, "utf-8" if name.endswith(".py") else encoding, newline="\r\n")
    return packages_of(root, "app.py", files_in(root), ProjectOptions(**options), is_discovered=is_discovered)


def stored(found):
    file = next(file for file in found.files if file.name == "requirements.txt")
    return file.path.read_bytes() if file.path else file.content


def required(found, **variables):
    lines = [line for line in read_requirements(stored(found)) if not line.startswith(CONSTRAINT)]
    return sorted(line.partition(";")[0].strip() for line in lines if applies(line, **variables))
