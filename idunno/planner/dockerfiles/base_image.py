"""Chooses the Python and the system packages of an image."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.base.version import NODE_PYTHON
from idunno.models.kinds.releases import numbers_of
from idunno.models.known import pythons
from idunno.models.requirements.lines import name_of
from idunno.planner.dockerfiles import libraries
from idunno.planner.dockerfiles.listing import Listing
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.needs.code import Code
from idunno.planner.needs.programs import programs_of, tesseract_languages
from idunno.planner.packages.choosing import library_of
from idunno.planner.projects.declarations import declared_pythons
from idunno.planner.projects.folder import joined
from idunno.planner.starts import programs
from idunno.planner.starts.shell import lines_of

_MINORS: Final = range(5, 30)
_DEBIAN_NAME: Final = re.compile(r"[a-z0-9][a-z0-9+.*-]+(:\w+)?([=/][\w.+:~*-]+)?", re.ASCII)
_RUNS_PROGRAMS: Final = re.compile(r"subprocess|\bos\.(system|popen)\(|\bwhich\(")


def choose_python(project: Project, serving: Serving, listing: Listing) -> str:
    """Of the releases that the project allows, the nearest to the serving version's, or else to
    the nodes'. Raises InvalidArgument."""
    if given := project.options.python:
        if not re.fullmatch(r"3\.[0-9]{1,2}(\.[0-9]{1,2})?", given):
            raise InvalidArgument(f"--python takes a version such as 3.12, not {given[:40]!r}")
        return given
    declared = {project.manifest.source: project.manifest.python}
    declared |= declared_pythons(project.folder, joined(serving.places[0], "_"))
    declared |= listing.pythons
    implied = dict(limits_of_pins(listing.requirements))

    kept = project.options.serving_python
    nearest = numbers_of(kept or NODE_PYTHON)[1]
    allowed = [f"3.{minor}" for minor in sorted(_MINORS, key=lambda minor: abs(minor - nearest))]
    reason = ""
    for source, wanted in (declared | implied).items():
        if narrowed := [one for one in allowed if pythons.allows(wanted, one)]:
            reason = source if narrowed[0] != allowed[0] else reason
            allowed = narrowed
        elif source in declared:
            project.warn(f"{source}: its Python {wanted} is not used: `--python` chooses the version")
    if reason:
        project.notes.append(f"it gets Python {allowed[0]}, because of {reason}; `--python` changes that")
    elif allowed[0] != NODE_PYTHON:
        project.notes.append(f"it keeps Python {kept} of the serving version; `--python` changes that")
    return allowed[0]


def limits_of_pins(lines: Sequence[str]) -> Iterator[tuple[str, str]]:
    """An old release has no wheel for a new Python, and seldom compiles for it."""
    for line in lines:
        if newest := _newest_allowed(line):
            firsts = libraries.FIRST_WHEELS.get(library_of(name_of(line)), ())
            if later := [at for at, first in enumerate(firsts) if newest < numbers_of(first)]:
                yield line, f"<3.{8 + later[0]}"


def _newest_allowed(line: str) -> list[int]:
    """The numbers of the newest release that a pin allows; [] for another line."""
    pin = re.fullmatch(r"[\w.-]+ *([=~<]=) *(\d+(?:\.\d+)*)([\w.+*]*)", line)
    if pin is None:
        return []
    operator, numbers, rest = pin[1], numbers_of(pin[2]), pin[3]
    if operator == "~=":
        return [*numbers[:-1], sys.maxsize]
    return [*numbers, sys.maxsize if rest == ".*" else 0]


def has_only_wheels(listing: Listing, python: str) -> bool:
    """Whether all packages are known to install on that Python without a compiler."""
    if listing.tool or any(line.startswith("-") or "://" in line for line in listing.pip.lines):
        return False
    if listing.pip.constraints or any(re.search(r"\].*[=<~]", line) for line in listing.requirements):
        return False  # these may bring old releases of other packages
    compiled = [line for line in listing.requirements if name_of(line) not in libraries.PORTABLE]
    if any(name_of(line) not in libraries.FIRST_WHEELS or re.search("[<~*;]", line) for line in compiled):
        return False
    minor = numbers_of(python)[1]
    return minor >= 9 and all(pythons.allows(limit, f"3.{minor}") for _, limit in limits_of_pins(compiled))


def system_packages(project: Project, serving: Serving, listing: Listing) -> list[str]:
    """Raises InvalidArgument, OSError."""
    packages = []
    for source, name in _declared(project, serving):
        if _DEBIAN_NAME.fullmatch(name):
            packages.append(libraries.RENAMED.get(name, name))
        elif source == "--apt":
            raise InvalidArgument(f"--apt takes the name of a Debian package, such as ffmpeg, not {name[:80]!r}")
        else:
            project.warn(f"{source}: {name[:80]!r} is not installed: it is no name of a Debian package")
    implied = {name: why for why, names in _implied(project, serving, listing) for name in names.split()}
    if added := [name for name in implied if name not in packages]:
        reasons = some_of(sorted({implied[name] for name in added}))
        project.notes.append(f"system packages for {reasons}: {', '.join(added)}; `--apt` adds others")
    return sorted({*packages, *added})


def _declared(project: Project, serving: Serving) -> Iterator[tuple[str, str]]:
    yield from (("--apt", name.strip()) for names in project.options.apt for name in names.split(","))
    yield from ((project.manifest.source, name) for name in project.manifest.system_packages)
    for words in serving.recipe.build_steps:
        yield from ((serving.recipe.source, name) for name in programs.system_packages(words))
    for file in (joined(place, base) for place in serving.places for base in programs.SYSTEM_LISTS):
        for line in lines_of(project.folder.text(file)) if file in project.folder.files else ():
            names = [line.partition("://")[0] + "://..."] if "://" in line else line.partition("#")[0].split()
            yield from ((file, name) for name in names)


def _implied(project: Project, serving: Serving, listing: Listing) -> Iterator[tuple[str, str]]:
    """Each reason, with its packages."""
    for packages, users in libraries.SYSTEM_PACKAGES.items():
        yield from ((name, packages) for name in users.split() if name in listing.names)
    if listing.needs_git:
        yield "Git requirements", "git"
    code = Code.in_folder(project.folder, serving.modules, project.options.variables)
    yield from (
        ("pytesseract", f"tesseract-ocr-{name.replace('_', '-')}") for name in sorted(tesseract_languages(code))
    )
    words = {*serving.words, *(one.name for one in programs_of(code))}
    for text in map(project.folder.text, serving.modules):
        if _RUNS_PROGRAMS.search(text):
            words.update(re.findall(r"""["'](?:/usr/bin/)?([\w-]+)(?=["' ])""", text))
        if "gradio" in listing.names and re.search(
            r"""\.(Audio|Video|Microphone)\(|["'](audio|video|mic\w*)["']""", text
        ):
            yield "gradio", "ffmpeg"
    yield from ((f"the program {name}", its) for name, its in libraries.PROGRAMS.items() if name in words)
