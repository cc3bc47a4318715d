# Makes and compares the lines of a requirements.txt.
#
# Rule 1: a library is pinned to the version that saved the model, if the file records it. Another
#         version may load the model and predict differently.
from __future__ import annotations

import platform
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.models.columns import listed
from idunno.models.requirements import CONSTRAINT, NAME, applies, read_requirements, wheel_of


def pinned(name: str, version: str) -> str:
    """`version`: "" if unknown. A local suffix such as +cpu is dropped: no index has it."""
    release = re.match(r"\d+(\.\d+)+(rc\d+|\.post\d+)?(?=$|\+)", version)
    return f"{name}=={release[0]}" if release else name


def as_constraint(line: str) -> str:
    """A line that limits the versions of a package without installing it."""
    return CONSTRAINT + line


def name_of(requirement: str) -> str:
    requirement = wheel_of(requirement).partition("-")[0] or requirement
    return re.sub(r"[_.]", "-", re.split(r"[^\w.-]", requirement, maxsplit=1)[0].lower())


def lines_of(content: bytes) -> list[str]:
    """The lines of a requirements.txt, without comments."""
    text = document_text(content, "replace")
    # Comments go first: a backslash at the end of one continues nothing.
    bare = "".join(re.sub(r"(^|\s)#.*", "", line).rstrip() + "\n" for line in text.splitlines())
    return list(filter(None, map(str.strip, bare.replace("\\\n", " ").splitlines())))


def lines_in(file: Path) -> list[str]:
    """The lines of a requirements.txt, with those of a constraints file beside it in place of
    `-c constraints.txt`, which MLflow writes."""
    lines = []
    for line in lines_of(file.read_bytes()):
        named = re.fullmatch(r"(?:-c\s*|--constraint[\s=]+)(\w[\w.-]*)", line)
        if named and (constraints := file.with_name(named[1])).is_file():
            lines += [CONSTRAINT + one for one in lines_of(constraints.read_bytes())]
        else:
            lines.append(line)
    return lines


def excluded_by_python(folder: Path) -> str:
    """A hint for a missing module: the packages that a model requires only for other versions of
    Python, as a lock file may do on every line; "" if there are none."""
    try:
        lines = [line for line in read_requirements((folder / NAME).read_bytes()) if not line.startswith(CONSTRAINT)]
    except (FileNotFoundError, InvalidArgument):  # then pip has not run
        return ""
    for_python = {name_of(line) for line in lines if re.search(r"python_(full_)?version", line)}
    names = sorted(for_python - {name_of(line) for line in lines if applies(line)})
    if not names:
        return ""
    python = platform.python_version()
    return (
        f"the markers in {NAME} exclude {listed(names)} on Python {python}: "
        "name the missing package there for that version"
    )


def merged(own: Sequence[str], needed: Iterable[str]) -> list[str]:
    """`own`, and those of `needed` that it does not name."""
    named = {name_of(line).removesuffix("-cpu") for line in own}
    return [*own, *(line for line in needed if name_of(line).removesuffix("-cpu") not in named)]
