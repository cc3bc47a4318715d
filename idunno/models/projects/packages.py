# Chooses a project's list of packages, and writes it as the requirements.txt of its version.
#
# Rule 1: a folder that needs no discovery keeps its packages, unless an option says otherwise or
#         no worker could install them.
# Rule 2: a package from a URL, a path or a private index never becomes a bare name.
# Rule 3: a list leads to no file outside the folder, unless the deployer has chosen that list. A
#         gateway runs this on uploads, outside any sandbox.
from __future__ import annotations

import ast
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.models import requirements
from idunno.models.kinds.code_paths import imports
from idunno.models.kinds.contents import is_pickle, pieces
from idunno.models.kinds.files import REQUIREMENTS, made_file, model_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.releases import preferences_for
from idunno.models.kinds.requirements import lines_in, lines_of, merged, name_of
from idunno.models.kinds.usage import modules_of, used_models
from idunno.models.projects import locks, package_lists
from idunno.models.projects.known_packages import IMPORTS, OUTDATED, PICKLED, PLATFORMS, TENSORFLOWS
from idunno.models.projects.options import ProjectOptions
from idunno.models.projects.package_lists import INCLUDES, Listed
from idunno.models.requirements import CONSTRAINT, FIT, NEVER, OWN_PACKAGES, RELAX, WHEELS

LOCKS: Final = ("uv.lock", "pylock.toml", "poetry.lock", "Pipfile.lock", "requirements.lock")
LISTS: Final = (REQUIREMENTS, *LOCKS, "pyproject.toml", "Pipfile", "environment.yml", "environment.yaml", "setup.py")
"""In a folder, the first that names a package counts."""
_OTHER_LIST: Final = re.compile(r"(?i)(?!.*(dev|test|docs?\b|lint|train)).*requir\w*ments?.*\.txt")
_VARIANT: Final = re.compile(r"-(cpu|gpu|binary|headless|contrib|skinny|slim|simd)\b")
"""Builds that supply the same module."""


@dataclass(frozen=True, slots=True)
class Packages:
    """The files of a version, with the requirements.txt to store."""

    files: list[ModelFile]
    path: tuple[str, ...] = ()
    """More folders for sys.path, relative to the project's."""
    notes: list[str] = field(default_factory=list)
    machine_version: int = 0
    """A worker of 0.4 would ignore FIT and RELAX, and store other releases for good."""


def packages_of(
    root: Path, entry: str, files: Sequence[ModelFile], options: ProjectOptions, *, is_discovered: bool
) -> Packages:
    """`root`: the deployed folder or file. `entry`: the file of its app or model, or "".

    Raises InvalidArgument, OSError."""
    named = {file.name: file for file in files}
    paths = {file.name: file.path for file in files if file.path}
    stored = named.get(REQUIREMENTS, made_file(REQUIREMENTS, b""))
    content = stored.path.read_bytes() if stored.path else stored.content
    folder, mode = root if root.is_dir() else root.parent, requirements.read_mode(content)
    app, own = (folder / entry).parent if entry else folder, folder / REQUIREMENTS
    lists = _lists(root, entry, paths if is_discovered else {}) if root.is_dir() else []
    chosen, is_searched = options.requirements, is_discovered and not mode  # an exported version has a mode
    if chosen is None and is_searched:
        chosen = next((one for one in lists if one.name == REQUIREMENTS or _names_packages(one, app)), None)
    source = chosen or (own if own in lists else "the model's files" if content else "")
    ignored = [one for one in lists if not mode and _is_ignored(one, chosen or own, app)]
    origin = source or ("its imports" if is_searched else "the nodes' own Python")
    if not (chosen or is_searched or (options.relax and content) or cannot_install(content)):
        return Packages(list(files), (), [_choice(origin, ignored)] * bool(ignored or options.relax), 8 if mode else 0)

    draft = _Draft(folder, named, [], options.relax or mode == RELAX, is_confined=options.requirements is None)
    draft.add(_read(chosen, app) if chosen else package_lists.pip_lines(lines_of(content), own), chosen or own)
    models, outdated = used_models(paths, [entry] if entry in paths else paths), list[list[str]]()
    if is_discovered:
        models = models or used_models(paths, paths)  # a variable may name the model
        draft.add_to_path(chosen.parent if chosen else folder)
    if chosen is None or lines_of(chosen.read_bytes()):  # an empty file selects the nodes' packages
        if chosen and stored.path is None:  # keep what the model's kind has added
            written = lines_in(own) if own in lists else []
            draft.lines = merged(draft.lines, [line for line in lines_of(content) if line not in written])
        if is_searched:
            outdated = draft.add_imported(modules_of(paths, [entry]).values(), models, has_list=bool(source))
    included = {file for file, _ in draft.included}
    notes = [_choice(origin, [one for one in ignored if one.resolve() not in included]), *draft.notes]
    head = [OWN_PACKAGES] * (not source) + [RELAX if draft.relax else FIT]
    text = "".join(f"{line}\n" for line in dict.fromkeys([*head, *draft.lines])).encode()
    preferences = requirements.read_preferences(content) if mode else [*preferences_for(models), *outdated]
    named[REQUIREMENTS] = made_file(REQUIREMENTS, requirements.with_preferences(text, preferences))
    return Packages(list(named.values()), tuple(dict.fromkeys(draft.path)), [*dict.fromkeys(map(one_line, notes))], 8)


@dataclass(slots=True)
class _Draft:
    """A requirements.txt that is being written. It adds to `files` and `notes`."""

    root: Path
    files: dict[str, ModelFile]
    notes: list[str]
    relax: bool
    is_confined: bool
    lines: list[str] = field(default_factory=list)
    path: list[str] = field(default_factory=list)
    included: set[tuple[Path, str]] = field(default_factory=set)

    def add(self, listed: Iterable[Listed], file: Path) -> None:
        for one in listed:
            if one.requirement in INCLUDES:
                self._include(Path(one.source), file, INCLUDES[one.requirement])
                continue
            name, line = name_of(one.requirement), self._located(one, file) if one.source else one.requirement
            markers, hashes = list(filter(None, one.markers)), one.hashes if line == one.requirement else ()
            if one.source:
                markers = markers if hashes else []
            elif name == "sklearn":
                line, hashes = "scikit-learn", ()
                self.notes.append(f"sklearn in {file} is read as scikit-learn")
            elif name in sys.stdlib_module_names or name == "pkg-resources":
                line = ""
                self.notes.append(f"{name} in {file} is left out: it comes with Python")
            elif name in PLATFORMS and not re.search("platform|os_name", "".join(markers)):
                markers.append(f'sys_platform == "{PLATFORMS[name]}"')
                self.notes.append(f"{name} in {file} is left out: it is not for Linux")
            elif self.relax and not self._is_exported(file):
                line, hashes = re.sub(r"(?i)^psycopg2(?![\w-])", "psycopg2-binary", line), ()
                self.notes += ["--relax takes psycopg2-binary for psycopg2"] * (name == "psycopg2")
                self.notes += [f"--relax ignores the hashes in {file}"] * bool(one.hashes)
            self.lines += _checked(line, markers, hashes, file) if line else []

    def add_imported(
        self, trees: Iterable[ast.Module], models: Mapping[str, Path], *, has_list: bool
    ) -> list[list[str]]:
        """Add the well-known packages that the list lacks. Returns preferences for old code."""
        body = [one for tree in trees for one in tree.body]
        if has_list:  # other imports may be optional
            body = [one for one in body if isinstance(one, ast.Import | ast.ImportFrom)]
        own = {part for name in self.files if name.endswith(".py") for part in name.removesuffix(".py").split("/")}
        paths = [PurePosixPath(one) for one in imports(ast.Module(body, []))]
        names = {str(part) for one in paths for part in (one, *one.parents[:-1])} - own - sys.stdlib_module_names
        names |= {module for path in models.values() for module in _pickled_modules(path)} - own
        needed = {IMPORTS[name] for name in names & IMPORTS.keys()}
        listed = {name_of(line.removeprefix(CONSTRAINT) if line.endswith(NEVER) else line) for line in self.lines}
        listed = {_VARIANT.sub("", name) for name in listed}
        if added := sorted(name for name in needed if _VARIANT.sub("", name) not in listed):
            old = ((re.match(pin, line.lower()), its) for pin, its in TENSORFLOWS.items() for line in self.lines)
            tensorflow = next((match.expand(its) for match, its in old if match), "tensorflow")
            added = [tensorflow if name == "tensorflow" else name for name in added]
            self.lines += added
            self.notes.append(f"added, because the project uses them and lists no version: {', '.join(added)}")
        if not has_list and (unknown := sorted(filter(str.isidentifier, names - IMPORTS.keys()))):
            self.notes.append(f"no package is guessed for {some_of(unknown)}: list the packages in {REQUIREMENTS}")
        return [[OUTDATED[name]] for name in sorted(names & OUTDATED.keys())]

    def add_to_path(self, project: Path) -> bool:
        """Make a folder's code importable, as installing it would. False if none of it is sent."""
        folders = [Path(os.path.relpath(one.resolve(), self.root.resolve())) for one in (project, project / "src")]
        code = [Path(name) for name in self.files if name.endswith(".py")]
        found = [one for one in folders if not one.parts or any(one in name.parents for name in code)]
        self.path += [one.as_posix() for one in found if one.parts]
        return bool(found)

    def _include(self, file: Path, by: Path, prefix: str = "", extras: Sequence[str] = ()) -> None:
        if not self._may_read(file):
            flag = f"--requirements {shlex.quote(str(by))}"
            raise InvalidArgument(
                one_line(f"{by} includes {file}, which is not in {self.root}: if it exists, add {flag}")
            )
        if (key := (file.resolve(), prefix + ",".join(extras))) not in self.included:
            self.included.add(key)
            for one in _read(file, file.parent, extras):
                self.add([one if one.source else replace(one, requirement=prefix + one.requirement)], file)

    def _may_read(self, file: Path) -> bool:
        return file.is_file() and (not self.is_confined or file.resolve().is_relative_to(self.root.resolve()))

    def _located(self, one: Listed, file: Path) -> str:
        """The line for a package that no public index may supply (rule 2)."""
        name, source = name_of(one.requirement.removeprefix(CONSTRAINT)), one.source
        never = name and CONSTRAINT + name + NEVER
        if isinstance(source, Path) and source.suffix == ".whl" and self._may_read(source):
            self.files[WHEELS + source.name] = model_file(source, WHEELS + source.name)
        if wheels := [each for each in self.files if requirements.wheel_of(each) and name_of(each) == name]:
            return max(wheels, key=lambda each: f"-{one.requirement.partition('==')[2]}-" in each)
        if one.hashes:
            self.notes.append(f"{file} uses a private index: the workers' index must have the same files")
            return one.requirement
        if isinstance(source, Path) and (self.add_to_path(source) or source.resolve() == file.parent.resolve()):
            for its in filter(self._may_read, (source / "pyproject.toml", source / "setup.py")):
                if "lock" not in file.name:  # which has their packages already
                    self._include(its, file, extras=package_lists.extras_of(one.requirement))
            return never
        place = re.sub(r"(?<=//)[^/]*@|[?#].*", "", str(source))  # without passwords and tokens
        why = one_line(f"{file} takes {name or 'a package'} from {place}, which workers do not use")
        build = f"bring it with `pip wheel --no-deps -w {shlex.quote(str(self.root / WHEELS))} SOURCE`"
        if not self.relax:
            raise InvalidArgument(f"{why}: {build}, or leave it out with --relax")
        self.notes.append(f"{why}, so --relax leaves it out: if it is needed, {build}")
        return never

    @staticmethod
    def _is_exported(file: Path) -> bool:
        """The hashes in such a file may be all that tells a private package."""
        return file.suffix == ".txt" and file.is_file() and bool(requirements.read_mode(file.read_bytes()))


def _pickled_modules(file: Path) -> Iterator[str]:
    with suppress(InvalidArgument):  # whatever loads a damaged file reports that
        for piece in pieces(file) if is_pickle(file) else ():
            yield from (module for module in PICKLED if re.search(rb"%b\.[a-z_]" % module.encode(), piece))


def _checked(line: str, markers: Sequence[str], hashes: Sequence[str], file: Path) -> list[str]:
    line += " ; " * bool(markers) + " and ".join(f"({one})" for one in markers)
    try:
        return requirements.read_requirements(" --hash=".join([line, *hashes]).encode())
    except InvalidArgument as error:
        raise InvalidArgument(f"{file}: {str(error).partition(': ')[2]}") from None


def _lists(root: Path, entry: str, files: Iterable[str]) -> list[Path]:
    """The files that may list the packages, beginning with the nearest to the entry."""
    usual = [root / folder / name for folder in PurePosixPath(entry or "_").parents for name in LISTS]
    others = sorted(filter(_OTHER_LIST.fullmatch, files), key=lambda name: not re.search("prod|api|serv", name))
    return list(filter(Path.is_file, dict.fromkeys([*usual, *(root / name for name in others)])))


def _read(file: Path, app: Path, extras: Sequence[str] = ()) -> list[Listed]:
    readers: dict[str, Callable[[Path], Iterator[Listed]]] = {
        r"uv\.lock": lambda one: locks.uv_lock(one, app),
        r"pylock\.(.*\.)?toml": locks.pylock,
        r"poetry\.lock": locks.poetry_lock,
        r"Pipfile\.lock": locks.pipfile_lock,
        r"Pipfile": package_lists.pipfile,
        r".*\.toml": lambda one: package_lists.pyproject(one, extras),
        r".*\.ya?ml": package_lists.conda_environment,
        r".*\.py": package_lists.setup_py,
    }
    read = next((readers[name] for name in readers if re.fullmatch(name, file.name)), package_lists.requirements_txt)
    if not file.is_file():
        raise InvalidArgument(f"{file} is not a file: give --requirements a path from the current folder")
    try:
        return list(read(file))
    except InvalidArgument:
        raise
    except (ValueError, SyntaxError, LookupError, TypeError, AttributeError, RecursionError) as error:
        why = one_line(f"{type(error).__name__}: {error}", characters_max=200)
        raise InvalidArgument(f"{file} cannot be read ({why}): fix it, or choose another with --requirements") from None


def _names_packages(file: Path, app: Path) -> bool:
    """A pyproject.toml often has only the settings of tools."""
    try:
        return any(one.requirement in INCLUDES or not isinstance(one.source, Path) for one in _read(file, app))
    except (InvalidArgument, OSError):  # reported if the file is used
        return True


def _is_ignored(file: Path, used: Path, app: Path) -> bool:
    is_locked = used.name in LOCKS and file in (used.with_name("pyproject.toml"), used.with_suffix(""))
    return file.resolve() != used.resolve() and not is_locked and _names_packages(file, app)


def _choice(source: Path | str, ignored: Sequence[Path]) -> str:
    if not ignored:
        return f"packages come from {source}"
    return one_line(
        f"packages come from {source}, not from {some_of(list(map(str, ignored)))}: to change that, add "
        f"--requirements {shlex.quote(str(ignored[0]))}"
    )


def cannot_install(content: bytes) -> bool:
    try:
        lines = requirements.read_requirements(content)
    except InvalidArgument:
        return True
    return any(name_of(line) in ("sklearn", "pkg-resources", *PLATFORMS) and ";" not in line for line in lines)
