"""The Pythons that a project declares, and those of the sandbox."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping
from typing import Final

from idunno.base.version import NODE_PYTHON

SUPPORTED: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
"""Those on which a model's process runs."""
RANGE: Final = f"{SUPPORTED[0]} to {SUPPORTED[-1]}"
_LATEST_PATCH: Final = ".99"
_QUOTED: Final = r"""\s*=\s*["']([^"'\n]+)["']"""
PATTERNS: Final = {
    ".python-version": r"^(?:c?python[-@]?)?(\d\.\d+)",
    "runtime.txt": r"^(?:python-?)?(\d\.\d+)",
    ".tool-versions": r"^python\s+(\d\.\d+)",
    "pyproject.toml": rf"^(?:requires-)?python{_QUOTED}",
    "Pipfile": rf"^python(?:_full)?_version{_QUOTED}",
    "setup.py": rf"python_requires{_QUOTED}",
    "setup.cfg": r"^python_requires\s*=\s*(.+)",
    **dict.fromkeys(("environment.yml", "environment.yaml"), r"^-\s*(?:[\w-]+::)?python\s*([<>=]*\d[\d.,<>* ]*)"),
    **dict.fromkeys(("MLmodel", "bento.yaml", "bentofile.yaml", "cog.yaml"), r"""^python_version:\s*["']?(\d\.\d+)"""),
}
"""Where each file has its declaration."""
_REMOVED: Final = """aifc asynchat asyncore audioop cgi cgitb chunk crypt distutils imghdr imp lib2to3 mailcap msilib nis
nntplib ossaudiodev pipes smtpd sndhdr spwd sunau telnetlib uu xdrlib"""
STANDARD_MODULES: Final = sys.stdlib_module_names | frozenset(_REMOVED.split())
"""With those that Python 3.12 and 3.13 have removed. A project that names one means no package."""


def declared_in(file: str, text: str) -> str:
    """A version or a range; "" if the file has none."""
    lines = "\n".join(map(str.strip, text.splitlines()))
    found = re.search(PATTERNS[file], lines, re.MULTILINE | re.IGNORECASE)
    return found[1].strip().lstrip("=")[:80] if found else ""


def of_image(image: str) -> str:
    """The version in a name such as python:3.10-slim, or App Engine's python310."""
    found = re.search(r"(?:python[:-]?|\bpy)([23])\.?(\d{1,2})\b", image)
    return f"{found[1]}.{found[2]}" if found else ""


def unmet(declared: Mapping[str, str]) -> list[str]:
    """One sentence for all declarations, given by their files, that allow no supported Python."""
    others = {source: wanted for source, wanted in sorted(declared.items()) if not is_supported(wanted)}
    if not others:
        return []
    exact = [wanted for wanted in others.values() if re.fullmatch(r"\d+\.[\d.]+", wanted)]
    shown = [wanted for wanted in others.values() if wanted in exact or not any(allows(wanted, one) for one in exact)]
    versions = " and ".join(dict.fromkeys(shown))
    return [f"{', '.join(others)}: the project declares Python {versions}, but the sandbox has Python {RANGE}"]


def latest_release(version: str) -> str:
    """Stands for the latest patch release of a Python that is not at hand, for markers."""
    return version + _LATEST_PATCH


def release_name(release: str) -> str:
    return release.removesuffix(_LATEST_PATCH)


def in_order(pythons: Iterable[str]) -> tuple[str, ...]:
    """The nodes' own first, and then from the newest on."""
    return tuple(sorted(pythons, key=lambda one: (one == NODE_PYTHON, _numbers(one)), reverse=True))


def is_supported(wanted: str) -> bool:
    return any(allows(wanted, one) for one in SUPPORTED)


def allows(wanted: str, version: str) -> bool:
    """Whether a version or range of PEP 440, Poetry or conda has this minor release."""
    minor = _numbers(version)[:2]
    alternatives = (re.findall(r"([<>=!~^]*)\s*(\d[\d.]*)", one) for one in wanted.split("||"))
    return any(all(_holds(minor, sign, _numbers(text)) for sign, text in clauses) for clauses in alternatives)


def _holds(minor: tuple[int, ...], sign: str, bound: tuple[int, ...]) -> bool:
    is_same = minor[: len(bound)] == bound[:2]
    match sign:
        case ">" | ">=":
            return minor >= bound[:2]
        case "<":
            return (*minor, 0) < bound
        case "<=":
            return minor <= bound[:2]
        case "!=":
            return len(bound) > 2 or not is_same
        case "^" | "~=" if sign == "^" or len(bound) == 2:
            return minor[0] == bound[0] and minor >= bound[:2]
    return is_same


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))
