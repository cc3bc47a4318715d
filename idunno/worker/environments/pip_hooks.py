# Joins fitting.py to pip's resolver, inside pip's process.
#
# Why: pip's command line names one failure at a time, and each run would download everything again.
#      The names that are used here are the same in all releases that pyproject.toml admits.
from __future__ import annotations

import os
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn

import msgspec
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.version import InvalidVersion, Version

from idunno.base.text import some_of
from idunno.models.findings import Gain
from idunno.models.hosted.link_advice import Advice
from idunno.models.known.pythons import SUPPORTED, in_order, latest_release
from idunno.models.requirements import BUILD, CONSTRAINT, RELAX
from idunno.models.requirements.indexes import is_cuda
from idunno.models.requirements.lines import name_of
from idunno.worker.environments.fitting import Demand, Fitting
from idunno.worker.environments.hashes import HashedPin, hashed_pins
from idunno.worker.environments.index_files import IndexFiles
from idunno.worker.environments.preferences import CUDA_FOUND, RANKING, REFUSAL, Ranking, Wanted
from idunno.worker.environments.ranking import Shortfall, ranked

TURNS_MAX: Final = 200
"""Each turn settles one conflict, or passes over one release."""
LISTED_CHARACTERS_MAX: Final = 510
"""An error in the log has at most 1,000."""
_CUDA_TORCH: Final = re.compile(r"torch-([^-+]+-.*manylinux.*x86_64|[^-]+\+cu\d)")
"""Such a wheel has up to 2.5 GB itself, and pip may download it to learn its dependencies."""


def install(wanted: Wanted) -> None:
    """Make pip look up all requirements first, apply known limits, and with a mode take turns
    with a Fitting."""
    resolver = _pip("resolution.resolvelib.resolver").Resolver
    original, files = resolver.resolve, IndexFiles()

    def resolve(self: Any, roots: list[Any], check_supported_wheels: bool) -> Any:
        finder = self.factory._finder
        candidates = cache(partial(_with_listed_hashes, finder.find_all_candidates, hashed_pins(wanted)))
        fixed = [one for one in roots if one.constraint or one.link] if wanted.mode else []
        fitting = Fitting(wanted, lambda name: _releases(name, candidates(name), fixed))

        def shortfall(python: str) -> Shortfall:
            def releases(name: str) -> dict[Version, bool]:
                candidates(name)  # so that pip reads its pages
                return dict.fromkeys(files.releases(name, python), False)

            return Shortfall.of(Fitting(replace(wanted, python=latest_release(python)), releases))

        if wanted.others and Shortfall.of(fitting):
            shortfalls = {python: shortfall(python) for python in (wanted.version, *wanted.others)}
            _end_with(RANKING, ranked(shortfalls, may_move=wanted.mode == RELAX))
        if lacking := fitting.lacking():
            is_private = not lacking.keys().isdisjoint(wanted.options.private)
            others = (one for one in in_order(SUPPORTED) if one != wanted.version and not shortfall(one).lacking)
            python = "" if is_private else next(others, "")
            why = _no_wheel(lacking, fitting, wanted)
            _refuse(why, wanted, "" if python else Gain.ANY_PACKAGES, is_private=is_private, python=python)
        if not wanted.mode:
            limits = [one for one in roots if one.constraint]
            plain = Fitting(replace(wanted, preferences=()), lambda name: _releases(name, candidates(name), limits))
            return _with_known_limits(plain, lambda: original(self, roots, check_supported_wheels))
        finder.find_all_candidates = lambda name: _among(candidates(name), set(fitting.releases(name_of(name))))
        _amend_dependencies(fitting)
        for _ in range(TURNS_MAX):
            try:
                return original(self, [*fixed, *map(_requirement, fitting.lines())], check_supported_wheels)
            except _pip("exceptions").InstallationError as error:
                if not (causes := getattr(error.__cause__, "causes", [])):
                    raise
            if not fitting.settle(_conflicts(causes)):
                break
        needs = {f"{parent or 'the list'} needs {str(one).partition(';')[0]}": 0 for one, parent in causes}
        _refuse(
            f"no wheels for Python {wanted.version} work together: {some_of(list(needs))[:LISTED_CHARACTERS_MAX]}",
            wanted,
        )

    resolver.resolve = resolve
    files.watch_pip()
    _announce_cuda()


def _announce_cuda() -> None:
    preparer = _pip("operations.prepare").RequirementPreparer
    original = preparer.prepare_linked_requirement

    def prepare(self: Any, requirement: Any, *arguments: Any, **named: Any) -> Any:
        file = requirement.link.filename
        if _CUDA_TORCH.match(file) or is_cuda(name_of(file.partition("-")[0])):
            print(CUDA_FOUND, file=sys.stderr, flush=True)  # noqa: T201
        return original(self, requirement, *arguments, **named)

    preparer.prepare_linked_requirement = prepare


def _with_listed_hashes(find: Callable[[str], list[Any]], pins: Mapping[str, HashedPin], name: str) -> list[Any]:
    """The files of a package. Of a pinned release, pip would prefer a later build, or one like
    +cpu, to that with a listed hash."""
    candidates, pin = find(name), pins.get(name_of(name))
    if pin is None:
        return candidates
    links = [one.link for one in candidates if _version(str(one.version)) and pin.covers(str(one.version))]
    listed = [
        link
        for link in links
        if f"{link.hash_name}:{link.hash}" in pin.hashes or (link.is_file and pin.admits(Path(link.file_path)))
    ]
    return [one for one in candidates if not listed or one.link in listed or one.link not in links]


def _with_known_limits(fitting: Fitting, resolve: Callable[[], Any]) -> Any:
    """For a list in which nothing may move. If the limits do not resolve, it gets none."""
    provider = _pip("resolution.resolvelib.provider").PipProvider
    original, added = provider.get_dependencies, _amend_dependencies(fitting)
    try:
        return resolve()
    except _pip("exceptions").InstallationError:
        if not added:
            raise
    provider.get_dependencies = original
    return resolve()


def _amend_dependencies(fitting: Fitting) -> set[str]:
    """Returns a set that collects the requirements which it adds."""
    added: set[str] = set()
    provider = _pip("resolution.resolvelib.provider").PipProvider
    original, wrap = provider.get_dependencies, _pip("resolution.resolvelib.requirements").SpecifierRequirement

    def get_dependencies(self: Any, candidate: Any) -> list[Any]:
        own = [one for one in original(self, candidate) if not _name(one) or not fitting.is_left_out(_name(one))]
        version = _version(str(candidate.version))
        # A name with an extra comes from a package outside the lock, and needs its dependencies.
        if version and "[" not in candidate.name:
            own = [one for one in own if not _name(one) or fitting.follows(_name(candidate), version, _name(one))]
        more = fitting.undeclared_by(_name(candidate), version, list(map(_name, own))) if version else []
        added.update(more)
        return [*(wrap(_requirement(line)) for line in more), *own]

    provider.get_dependencies = get_dependencies
    return added


def _releases(name: str, candidates: Iterable[Any], fixed: Sequence[Any]) -> dict[Version, bool]:
    """`fixed`: the constraints of the worker's operator, and the releases of another platform."""
    limits = [one.specifier for one in fixed if name_of(one.name) == name and one.match_markers()]
    return {
        version: bool(one.link.is_yanked)
        for one in candidates
        if (version := _version(str(one.version))) and all(limit.contains(one.version, True) for limit in limits)
    }


def _among(candidates: Iterable[Any], versions: set[Version]) -> list[Any]:
    return [one for one in candidates if _version(str(one.version)) in versions]


def _conflicts(causes: Iterable[Any]) -> dict[str, list[Demand]]:
    """From the pairs of a requirement and the release that has it, which pip reports."""
    found: dict[str, dict[str, dict[object, SpecifierSet]]] = {}
    for needed, parent in causes:
        by_parent = found.setdefault(_name(needed) or _name(parent), {})
        if parent is not None and (line := needed.get_candidate_lookup()[1]) is not None:
            by_release = by_parent.setdefault(_name(parent), defaultdict(SpecifierSet))
            with suppress(InvalidSpecifier):  # such as >=1.*, which old pips accept: then the parent moves
                by_release[parent.version] &= str(line.specifier)
    return {name: [Demand(parent, list(its.values())) for parent, its in found[name].items()] for name in found}


def _no_wheel(lacking: dict[str, str], fitting: Fitting, wanted: Wanted) -> str:
    pins = [pin if fitting.releases(name) else f"{pin} (in any release)" for name, pin in lacking.items()]
    texts = (", ".join(pins), *(some_of(list(lacking), most) for most in range(len(pins), -1, -1)))
    listed = next(text for text in texts if len(text) <= LISTED_CHARACTERS_MAX)
    return f"the workers' index has no wheel that works on Python {wanted.version} for {listed}"


def _refuse(why: str, wanted: Wanted, gain: str = "", *, is_private: bool = False, python: str = "") -> NoReturn:
    """`is_private`: a package of a private index is lacking, which --relax never moves. `python`:
    as in Advice."""
    first = "change the list" if wanted.mode == RELAX else "deploy with --relax for the nearest releases that work"
    if is_private:
        first = "add its private index to each worker with `pip config set global.extra-index-url URL`"
    advice = f"{first}, or build wheels in the project's folder with {BUILD}"
    if (named := wanted.options.public_indexes) and not is_private:
        advice = (
            f"add the project's index to each worker with `pip config set global.extra-index-url {named[0]}`, {advice}"
        )
    if python:
        advice = f"deploy with `--python {python}`, which has wheels, {advice}"
    if wanted.mismatch:
        why, advice = f"{wanted.mismatch}, and {why}", f"lock it for Python {wanted.version}, {advice}"
    refusal = Advice(f"{why}: {advice}", relax=wanted.mode != RELAX and not is_private, gain=gain, python=python)
    _end_with(REFUSAL, refusal)


def _end_with(file: str, outcome: Advice | Ranking) -> NoReturn:
    Path(file).write_bytes(msgspec.json.encode(outcome))
    os._exit(0)  # pip would catch an exception, and print its traceback


def _requirement(line: str) -> Any:
    make = _pip("req.constructors").install_req_from_line
    return make(line.removeprefix(CONSTRAINT), constraint=line.startswith(CONSTRAINT), user_supplied=True)


def _name(subject: Any) -> str:
    """Of a requirement or a candidate; "" for Python itself."""
    return name_of(subject.project_name)


@cache
def _version(text: str) -> Version | None:
    try:
        return Version(text)
    except InvalidVersion:
        return None


def _pip(module: str) -> Any:
    return import_module(f"pip._internal.{module}")
