"""Tells a deployer what `--relax` has changed. Only the model's process sees what is installed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from idunno.base.text import some_of
from idunno.models import requirements
from idunno.models.hosted.link_advice import Advice
from idunno.models.kinds.run_files import RunFiles
from idunno.models.objects import PYTHON
from idunno.models.requirements import BUILD, CONSTRAINT, FIT, NEVER, NO_DEPS, RELAX, WHEELS
from idunno.models.requirements.install_options import Lock
from idunno.models.requirements.lines import name_of
from idunno.models.requirements.stored import StoredRequirements
from idunno.runner.interface.causes import library_errors
from idunno.runner.interface.network_errors import chain_of


def mode(folder: Path) -> str:
    return _stored(folder).mode


def lock_of(folder: Path) -> Lock | None:
    return _stored(folder).options.lock


def lock_warnings(folder: Path) -> list[str]:
    """What follows if its lock is for another Python or platform."""
    if (lock := lock_of(folder)) is None or not (mismatch := lock.mismatch()):
        return []
    return [
        f"{mismatch}, so dependencies that {lock.name} lacks are added, and compiled wheels need not have its hashes"
    ]


def changes(folder: Path) -> Iterator[str]:
    """Warnings that name each requirement that is not installed as it is written."""
    if added := _added_to_lock(folder):
        yield f"the lock lacks {some_of(added)}, which its packages need on Linux: added, with no hash to check"
    unmet = _unmet(folder)
    if moved := [f"{wanted} to {installed}" for wanted, installed in unmet.items() if installed]:
        yield f"--relax has changed {', '.join(moved)}"
    if absent := [wanted for wanted, installed in unmet.items() if not installed]:
        yield f"--relax has left out {', '.join(absent)}: no release has a wheel that fits"
    if unmet:
        yield f"nothing is built: to keep a pin that only lacks a wheel, run {BUILD} with Python {PYTHON}"


def hints(folder: Path, error: BaseException) -> Iterator[Advice]:
    """What the choice of packages may have to do with a failed load."""
    imports = [one for one in chain_of(error) if isinstance(one, ImportError)]
    is_missing = any(isinstance(one, ModuleNotFoundError) for one in imports)
    is_broken = any(not isinstance(one, ModuleNotFoundError) for one in imports)
    is_clash = is_broken or any("binary incompatibility" in str(one) for one in library_errors(error))
    if is_clash and mode(folder) == FIT:
        yield Advice("if its pins do not work together, deploy it with --relax", relax=True)
    if is_missing and (lock := _exact_lock(folder)):
        how = "--group and --extra select more, and --relax adds dependencies that it lacks"
        yield Advice(f"{lock.name} is installed as it is: {how}", relax=True)
    if unmet := [wanted for wanted, installed in _unmet(folder).items() if is_missing != bool(installed)]:
        how = "left out" if is_missing else "changed"
        yield Advice(f"--relax has {how} {some_of(unmet)}, which {BUILD} may build")


def _exact_lock(folder: Path) -> Lock | None:
    lock = lock_of(folder)
    return lock if lock and mode(folder) == FIT and not lock.mismatch() else None


def _added_to_lock(folder: Path) -> list[str]:
    """The dependencies that a lock from another system lacks."""
    lock = _exact_lock(folder)
    if lock is None or not lock.is_for_one_system:
        return []
    from importlib.metadata import distributions

    stored = _stored(folder)
    listed = set(map(name_of, requirements.applying(stored.lines)))
    needed: set[str] = set()
    for name in listed - set(stored.options.added):
        if package := next(iter(distributions(name=name)), None):
            needed.update(map(name_of, requirements.applying(package.requires or ())))
    unlocked = needed - listed - {"pip", "setuptools", "wheel"}  # old releases of Pipenv never lock these
    return sorted(name for name in unlocked if any(distributions(name=name)))


def _stored(folder: Path) -> StoredRequirements:
    return RunFiles.in_folder(folder).requirements


def _unmet(folder: Path) -> dict[str, str]:
    """The relaxed requirements, each with the installed release, or ""."""
    if mode(folder) != RELAX:
        return {}
    from importlib.metadata import distributions

    from packaging.requirements import Requirement

    found, lines = {}, requirements.applying(_stored(folder).lines, RELAX)
    if lines and NO_DEPS not in lines:  # a dependency may be left out too
        needed = {name_of(line) for one in distributions() for line in requirements.applying(one.requires or ())}
        lines += sorted(needed - {name_of(line.removeprefix(CONSTRAINT)) for line in lines} - {"idunno"})
    for line in lines:
        if not line.startswith((WHEELS, NO_DEPS)) and not line.endswith(NEVER):
            wanted = Requirement(requirements.split_hashes(line.removeprefix(CONSTRAINT))[0])
            installed = next((one.version for one in distributions(name=wanted.name)), "")
            if not (wanted.specifier.contains(installed, True) if installed else line.startswith(CONSTRAINT)):
                found[f"{wanted.name}{wanted.specifier}"] = installed
    return found
