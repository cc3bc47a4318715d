# Runs pip to find the wheels that satisfy a model's requirements.
#
# Rule 1: only wheels are taken, because building a package runs its code with network access.
# Rule 2: if a model brings wheels, they are tried alone first, without any network.
# Rule 3: if the index has responded and nothing matches, no other worker tries again. An
# unreachable index or a full disk may be a problem of this worker only.
# Rule 4: pip accepts hashes on all lines or on none, and idunno adds lines to some files. Hashes
#         that pip cannot be given are checked here.
# Rule 5: a preferred release is given up only if nothing fits with it, not if the index fails. It
#         is a requirement for pip: to escape a constraint, pip would go back to a release of
#         another package that does not depend on it.
from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed, NoRoom
from idunno.base.text import some_of
from idunno.ipc.last_lines import LastLines
from idunno.ipc.masking import Mask
from idunno.models.findings import Finding, Gain, findings_of, with_findings
from idunno.models.hosted.link_advice import Advice
from idunno.models.requirements import (
    CONSTRAINT,
    FIT,
    NO_DEPS,
    RELAX,
    WHEELS,
    applies,
    applying,
    split_hashes,
    wheel_of,
)
from idunno.models.requirements.indexes import fingerprint
from idunno.models.requirements.install_options import InstallOptions
from idunno.models.requirements.lines import name_of
from idunno.models.requirements.pip_settings import PipSettings, pip_settings
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.one_shot import finished
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.core.reports import finding_of
from idunno.worker.environments.hashes import wrong_hash
from idunno.worker.environments.keyring import with_passwords
from idunno.worker.environments.preferences import RANKING, REFUSAL, Ranking, Wanted
from idunno.worker.environments.wheel_lists import Wheel, platform_for
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.storage.stored_files import on_disk

BROUGHT: Final = "brought"
"""The folder with the model's own wheels, below the one in which the resolver works."""
OPTIONS: Final = ("--only-binary=:all:", "--no-cache-dir", "--disable-pip-version-check", "--progress-bar=off")
NO_WHEEL: Final = "ERROR: only wheels for Python "
NOTHING_FITS: Final = (NO_WHEEL, "ERROR: ResolutionImpossible")
"""How the last line of pip_process.py begins then."""
_NO_SOLUTION: Final = re.compile(r"ResolutionTooDeep|resolution-too-deep|requires a different Python")
"""The other ways in which pip gives up, although the index has responded."""


class Outranked(Exception):
    """Some requirement has no wheel for the Python, so `Wanted.others` were compared with it."""

    def __init__(self, ranking: Ranking) -> None:
        self.ranking = ranking


class Resolver:
    """`variables`: those of the node, with its settings for pip."""

    def __init__(self, sandboxes: Sandboxes, limits: Limits, variables: Mapping[str, str]) -> None:
        self._sandboxes, self._limits, self._variables = sandboxes, limits, variables

    async def resolve(self, wanted: Wanted, pins: Sequence[str], folder: Path, lines: LastLines) -> list[Wheel]:
        """Leave the wheels in the folder, each under its hash. `pins`: versions that were chosen
        for another platform. Raises Outranked, and ModelFailed with pip's last lines."""
        lock = wanted.options.lock
        if lock and lock.is_strict and wanted.mismatch and wanted.mode != RELAX:
            text = f"{wanted.mismatch}: lock it for Python {wanted.version}, or deploy with --relax"
            raise _failure(Advice(text, relax=True, gain=Gain.PYTHON), pins)
        unchecked = await on_disk(lambda: _write_lists(wanted.lines, pins, folder, wanted.python))
        if wanted.mode == FIT and not unchecked and not _needs_hooks(wanted):
            # pip checks the hashes, so nothing is left to choose, and any index will do.
            options = InstallOptions(public_indexes=wanted.options.public_indexes)
            wanted = replace(wanted, preferences=(), mode="", options=options)
        try:
            wheels = await self._find(wanted, pins, folder, lines)
        except ModelFailed as failure:
            if lines.newest().startswith(NO_WHEEL):
                with_findings(failure, _cause(Advice(gain=Gain.ANY_PACKAGES)))
            raise
        if error := await on_disk(lambda: wrong_hash(wanted, {one.file: folder / one.sha256 for one in wheels})):
            raise _failure(error, pins)
        if wanted.mode == RELAX and (lost := _unsupplied(wanted, pins, wheels)):
            raise ModelFailed(
                f"other workers have {some_of(lost)}, but there is no wheel for {platform_for(wanted.version)}"
            )
        return wheels

    async def _find(self, wanted: Wanted, pins: Sequence[str], folder: Path, lines: LastLines) -> list[Wheel]:
        brought = str(folder / BROUGHT) if await on_disk((folder / BROUGHT).exists) else ""
        download, alone = partial(self._download, pins, folder, brought), ""
        own = [line for line in wanted.lines if line.startswith((WHEELS, NO_DEPS))]
        if wanted.options.no_index:
            return await download(None, wanted, own, lines)
        if brought:
            try:
                if _needs_hooks(wanted):  # RELAX would leave out all that only the index has
                    return await download(None, replace(wanted, mode=FIT, others=()), own, LastLines())
                return await _preferring(wanted, partial(download, None, Wanted(python=wanted.python)), LastLines())
            except ModelFailed as error:
                alone = str(error).partition(": ")[2]
        settings = await with_passwords(await on_disk(lambda: pip_settings(self._variables)), self._variables)
        _check_indexes(wanted, settings)
        try:
            if wanted.mode:  # pip_hooks.py gives pip the other lines
                return await download(settings, wanted, own, lines)
            return await _preferring(wanted, partial(download, settings, wanted), lines)
        except NoRoom:
            raise
        except ModelFailed as error:
            more = f"; with wheels/ alone: {alone}" if alone.partition(" | ")[0] not in str(error) else ""
            is_final = not pins and (isinstance(error, Unresolvable) or _nothing_fits(lines))
            if is_final and not isinstance(error, Unresolvable):
                more += "; --relax may find releases that fit"
                with_findings(error, _cause(Advice(relax=True)))
            failure = (Unresolvable if is_final else ModelFailed)(f"{error}{more}")
            raise with_findings(failure, *findings_of(error)) from error

    async def _download(
        self,
        pins: Sequence[str],
        folder: Path,
        brought: str,
        index: PipSettings | None,
        hooked: Wanted,
        wanted: Sequence[str],
        lines: LastLines,
    ) -> list[Wheel]:
        await on_disk(lambda: _write_lists(wanted, pins, folder, hooked.python))
        await on_disk(lambda: (folder / "wanted.json").write_bytes(msgspec.json.encode(hooked)))
        flags = [NO_DEPS] if NO_DEPS in wanted else []
        arguments = ["download", *OPTIONS, *flags, "--dest=wheels", f"-r{folder}/wanted.txt", f"-c{folder}/pins.txt"]
        arguments += [f"--python-version={hooked.python}"]
        arguments += [f"--find-links={brought}"] if brought else []
        arguments += ["--pre"] if hooked.options.pre else []
        arguments += ["--no-index"] if index is None else []
        variables, read = index or PipSettings({}, [])
        async with finished(
            self._sandboxes,
            "idunno.worker.environments.pip_process",
            [*arguments, brought, f"{folder}/wanted.json"],
            failure="pip cannot resolve requirements.txt",
            read=[str(folder), *read],
            limits=self._limits,
            network=index is not None,
            variables={**variables, "PIP_CONFIG_FILE": os.devnull, "PIP_NO_INPUT": "1"},
            lines=lines,
        ) as own:
            if await on_disk(Path(own, RANKING).exists):
                raise _outranked(await on_disk(Path(own, RANKING).read_bytes))
            if await on_disk(Path(own, REFUSAL).exists):
                raise _refusal(await on_disk(Path(own, REFUSAL).read_bytes), hooked)
            return await on_disk(lambda: [_moved(path, folder) for path in sorted(Path(own, "wheels").glob("*.whl"))])


def _needs_hooks(wanted: Wanted) -> bool:
    """Whether pip would install something else from the lines alone."""
    options = wanted.options
    return bool(options.lock or options.private or options.pre or options.no_index)


def _failure(advice: Advice, pins: Sequence[str]) -> ModelFailed:
    """It is final unless another platform has the packages."""
    return with_findings(ModelFailed(advice.text) if pins else Unresolvable(advice.text), _cause(advice))


def _refusal(content: bytes, wanted: Wanted) -> ModelFailed:
    """The error for the file REFUSAL."""
    try:
        error = _failure(msgspec.json.decode(content, type=Advice), pins=())
    except msgspec.DecodeError as damage:
        return ModelFailed(f"pip's reason for its failure cannot be read ({damage}): deploy again")
    return with_findings(error, _cause(Advice(gain=Gain.PYTHON))) if wanted.mismatch else error


def _outranked(content: bytes) -> Outranked | ModelFailed:
    """The error for the file RANKING."""
    try:
        return Outranked(msgspec.json.decode(content, type=Ranking))
    except msgspec.DecodeError as damage:
        return ModelFailed(f"pip's choice of a Python cannot be read ({damage}): deploy again")


def _cause(advice: Advice) -> Finding:
    """Without the text, which the error has."""
    return finding_of(advice._replace(text=""), Mask())


def _check_indexes(wanted: Wanted, settings: PipSettings) -> None:
    """Raises ModelFailed, so that a worker with other settings may try."""
    known = set(map(fingerprint, settings.places()))
    if lacking := [host for key, host in wanted.options.private_indexes.items() if key not in known]:
        error = ModelFailed(
            f"the worker's pip lacks the project's index at {some_of(lacking)}, and elsewhere a name may be another "
            "package: run `pip config set global.extra-index-url URL` on each worker, deploy a lock file, or bring "
            "the packages with `pip wheel -w wheels -r requirements.txt`. If it only mirrors PyPI, remove it from the list"
        )
        raise with_findings(error, _cause(Advice(gain=Gain.ANY_PACKAGES)))


async def _preferring(
    wanted: Wanted, download: Callable[[Sequence[str], LastLines], Awaitable[list[Wheel]]], lines: LastLines
) -> list[Wheel]:
    """The wheels with as many of the preferred releases as fit. Raises ModelFailed."""

    async def preferred(packages: Sequence[str]) -> list[Wheel]:
        for added in wanted.attempts(packages):
            try:
                return await download([*added, *wanted.lines], lines)
            except ModelFailed:
                if not _nothing_fits(lines):
                    raise
                lines.clear()
        return []

    wheels = await preferred(wanted.lines) or await download(wanted.lines, lines)
    chosen = [wheel.pin for wheel in wheels]
    return (await preferred(chosen) or wheels) if wanted.misses_indirect(chosen) else wheels


def _nothing_fits(lines: LastLines) -> bool:
    return lines.newest().startswith(NOTHING_FITS) or bool(_NO_SOLUTION.search(lines.last()))


def _unsupplied(wanted: Wanted, pins: Sequence[str], wheels: Sequence[Wheel]) -> list[str]:
    """The pins of another platform that were left out here."""
    absent = set(map(name_of, applying(wanted.lines, wanted.mode, wanted.python))) - {
        name_of(wheel.pin) for wheel in wheels
    }
    return [pin for pin in pins if name_of(pin) in absent]


def _write_lists(wanted: Sequence[str], pins: Sequence[str], folder: Path, python: str) -> list[str]:
    """Write pip's requirements and constraints. Returns the lines whose hashes it does not get."""
    constraints = [line.removeprefix(CONSTRAINT) for line in wanted if line.startswith(CONSTRAINT)]
    required = [_located(line, folder) for line in wanted if not line.startswith((CONSTRAINT, NO_DEPS))]
    unchecked = list(constraints)
    if not all(split_hashes(line)[1] for line in required if applies(line, python)):
        unchecked += required
        required = [split_hashes(line)[0] for line in required]
    (folder / "wanted.txt").write_text("\n".join(required), encoding="utf-8")
    (folder / "pins.txt").write_text(
        "\n".join([*pins, *(split_hashes(one)[0] for one in constraints)]), encoding="utf-8"
    )
    return unchecked


def _located(line: str, folder: Path) -> str:
    """A wheel that is named by its path must not be replaced by a namesake from an index."""
    if not (name := wheel_of(line)):
        return line
    if not (folder / BROUGHT / name).is_file():
        raise Unresolvable(f"requirements.txt names {WHEELS}{name}, which is not among the model's files")
    return (folder / BROUGHT / name).as_uri()


def _moved(path: Path, folder: Path) -> Wheel:
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW), "rb") as file:
        wheel = Wheel(path.name, hashlib.file_digest(file, "sha256").hexdigest(), file.tell())
    path.rename(folder / wheel.sha256)
    return wheel
