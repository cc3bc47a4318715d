"""The command that lists and runs the benchmarks, from the repository's root.

    python -m bench [SUBJECT]              lists them
    python -m bench SUBJECT NAME --help    prints one's method, options and needs
    python -m bench SUBJECT NAME [...]     runs it

The results are in bench/RESULTS.md.
"""

from __future__ import annotations

import ast
import os
import sys
import textwrap
from pathlib import Path

FOLDER = Path(__file__).parent
SHARED = ("peers", "support")


def subjects() -> list[str]:
    return sorted(path.parent.name for path in FOLDER.glob("*/__init__.py") if path.parent.name not in SHARED)


def benchmarks(subject: str) -> dict[str, Path]:
    """The main file of each benchmark, by name."""
    modules = {path.stem: path for path in (FOLDER / subject).glob("[!_]*.py")}
    packages = {path.parent.name: path for path in (FOLDER / subject).glob("*/__main__.py")}
    return dict(sorted((modules | packages).items()))


def description(path: Path) -> str:
    """A file's docstring. The file is not imported, since its libraries may be missing."""
    return ast.get_docstring(ast.parse(path.read_text("utf-8"))) or ""


def listing(subject: str) -> str:
    lines = [f"{subject}: {description(FOLDER / subject / '__init__.py')}"]
    for name, path in benchmarks(subject).items():
        summary = description(path).partition("\n\n")[0]
        lines += textwrap.wrap(summary, 120, initial_indent=f"  {name:<19}", subsequent_indent=" " * 21)
    return "\n".join(lines)


def main(words: list[str]) -> None:
    match words:
        case [] | ["--help" | "-h"]:
            print(__doc__.strip(), *map(listing, subjects()), sep="\n\n")
        case [subject, *_] if subject not in subjects():
            sys.exit(f"error: there is no subject {subject!r}; choose from {', '.join(subjects())}")
        case [subject] | [subject, "--help" | "-h"]:
            print(listing(subject))
        case [subject, name, *_] if name not in benchmarks(subject):
            sys.exit(f"error: there is no benchmark {name!r} in {listing(subject)}")
        case [subject, name, "--help" | "-h"]:
            print(description(benchmarks(subject)[name]))
        case [subject, name, *arguments]:
            os.execv(sys.executable, [sys.executable, "-m", f"bench.{subject}.{name}", *arguments])


if __name__ == "__main__":
    main(sys.argv[1:])
