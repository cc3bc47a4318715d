"""The limits that an image's old releases need, by the table that workers apply in the sandbox."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from idunno.models.kinds.releases import numbers_of
from idunno.models.known import undeclared
from idunno.models.requirements.lines import name_of

_IN_FINGERPRINTS: Final = {
    r"gradio==([34]|5\.\d)\.": ("huggingface-hub<1", "pydantic<2.11", "starlette<1"),
    r"flask==[01]\.": ("jinja2<3.1", "itsdangerous<2.1", "werkzeug<2.1", "markupsafe<2.1"),
    r"pandas==(1\.|2\.0\b|2\.1\.[01]\b)|scikit-learn==1\.([0-2]|3\.0)\b|torch==(1\.|2\.[0-2]\b)": ("numpy<2",),
    r"(pandas|scikit-learn)==0\.": ("numpy<1.24",),
    r"flask==2\.[0-2]\b": ("werkzeug<3",),
    r"gunicorn==(19|20)\.": ("setuptools<81",),
}
"""Frozen, and never installed: stored fingerprints have these limits of release 0.6.0."""


def limits_for(lines: Sequence[str], *, only_needs: bool = False) -> list[str]:
    """The tightest limit of each package that these requirements leave open."""
    listed = _specifiers(lines)
    found = _rows(undeclared.NEEDS, listed)
    if not only_needs:
        absent = set(undeclared.OPTIONAL) - listed.keys()
        found += [one for one in _rows(undeclared.CONTEMPORARIES, listed) if name_of(one) not in absent]
    tightest: dict[str, str] = {}
    for limit in found:
        name = name_of(limit)
        if all(_sides(one, limit) == {True, False} for one in listed.get(name, ())):
            tightest[name] = min(limit, tightest.get(name, limit), key=_bound)
    return list(tightest.values())


def limits_in_fingerprint(lines: Iterable[str]) -> list[str]:
    """What a fingerprint has in their place, so that a new limit makes `apply` redeploy nothing."""
    text = "\n".join(lines).lower().replace(" ", "")
    return [one for pin, limits in _IN_FINGERPRINTS.items() if re.search(f"(?m)^({pin})", text) for one in limits]


def _specifiers(lines: Iterable[str]) -> Mapping[str, list[SpecifierSet]]:
    found = defaultdict(list)
    for line in lines:
        with suppress(InvalidRequirement):  # pip reports it
            specifier = Requirement(re.split(r"[;+]", line)[0]).specifier  # also without +cpu
            found[name_of(line)].append(specifier)
    return found


def _rows(table: Mapping[str, str], listed: Mapping[str, list[SpecifierSet]]) -> list[str]:
    """The limits of the packages that can only get an old release."""
    found = []
    for old, limits in table.items():
        if any("<" not in old or _sides(one, old) == {True} for one in listed.get(name_of(old), ())):
            found += limits.split()
    return found


def _sides(specifier: SpecifierSet, limit: str) -> set[bool]:
    """Whether the releases that it admits are within the limit. Those at its edges tell that."""
    bound = _bound(limit)
    edges = ["0", str(bound), *(".".join(map(str, numbers_of(one.version))) or "0" for one in specifier)]
    probes = [Version(edge + more) for edge in edges for more in ("", ".0.0.1")]
    return {version < bound for version in probes if version in specifier}


def _bound(limit: str) -> Version:
    return Version(limit.partition("<")[2])
