"""The Python that a deployer or a project asks for, and its place in the version's files."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence

from idunno.models.findings import Finding, Gain
from idunno.models.kinds.files import REQUIREMENTS, made_file, requirements_in
from idunno.models.kinds.interface import ModelFile
from idunno.models.known import pythons
from idunno.models.requirements.python_choice import ANY_PYTHON, PythonChoice, read_choice


def choice_for(given: str, files: Sequence[ModelFile], declared: Mapping[str, str]) -> PythonChoice:
    """`given`: by `--python`. An exported version keeps its choice. Raises InvalidArgument."""
    if given:
        return PythonChoice.given(given)
    if (recorded := read_choice(requirements_in(files))) != ANY_PYTHON:
        return recorded
    # A base image only says where it has run, so it comes last.
    in_order = sorted(declared, key=lambda name: posixpath.basename(name) not in pythons.PATTERNS)
    return PythonChoice.declared({name: declared[name] for name in in_order})


def with_choice(files: Sequence[ModelFile], choice: PythonChoice) -> list[ModelFile]:
    """The files, with a requirements.txt that has the choice. Raises InvalidArgument, OSError."""
    content = requirements_in(files)
    if read_choice(content) == choice:
        return list(files)
    by_name = {file.name: file for file in files}
    return list((by_name | {REQUIREMENTS: made_file(REQUIREMENTS, choice.written_into(content))}).values())


def unsupported(declared: Mapping[str, str]) -> list[Finding]:
    """The warning on declarations that only a container can meet."""
    return [Finding.outside_container(Gain.PYTHON, text) for text in pythons.unmet(declared)]
