# Chooses a project's list of packages, and writes it as the requirements.txt of its version.
#
# Rule 1: a folder that needs no discovery keeps its packages, unless an option says otherwise or
#         no worker could install them.
# Rule 2: an import that the selection lacks gets the version that another group or extra has.
from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.models import requirements
from idunno.models.findings import Finding, Gain, Kind
from idunno.models.kinds.code_paths import imports
from idunno.models.kinds.contents import is_pickle, pieces
from idunno.models.kinds.files import REQUIREMENTS, made_file, requirements_in
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.releases import preferences_for
from idunno.models.kinds.usage import modules_of, used_models
from idunno.models.known.imports import IMPORTS, MODULES
from idunno.models.known.pythons import STANDARD_MODULES
from idunno.models.requirements import CONSTRAINT, FIT, NEVER, OWN_PACKAGES, RELAX
from idunno.models.requirements.indexes import CUDA_NOTICE, TORCH_NOTE, is_cuda, is_pypi, private, shown
from idunno.models.requirements.install_options import InstallOptions, read_options
from idunno.models.requirements.lines import lines_in, lines_of, merged, name_of
from idunno.planner.packages import package_lists
from idunno.planner.packages.guessed_list import guessed_list_note
from idunno.planner.packages.known_packages import OUTDATED, PICKLED, PLATFORMS, TENSORFLOWS
from idunno.planner.packages.own_package import PROJECT_FILES
from idunno.planner.packages.package_lists import INCLUDES, INDEX, SETTINGS
from idunno.planner.packages.selection import DEVELOPMENT, Listed, Selection
from idunno.planner.packages.stored_list import StoredList, open_list, reading
from idunno.planner.runs.options import ProjectOptions

LOCKS: Final = ("uv.lock", "pylock.toml", "poetry.lock", "Pipfile.lock", "requirements.lock")
_UNLOCKED: Final = ("pyproject.toml", "Pipfile", "environment.yml", "environment.yaml", "setup.py", "setup.cfg")
_UNREAD_LOCKS: Final = ("pdm.lock", "pixi.lock", "conda-lock.yml")
LISTS: Final = (REQUIREMENTS, *LOCKS, *_UNLOCKED)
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
    remarks: Sequence[str | Finding] = field(default_factory=list)
    withheld: Sequence[str] = ()
    """The lists that are not sent, because they have credentials."""
    sources: Collection[Path] = ()
    """The real paths of the lists that it is written from."""

    @property
    def notes(self) -> list[str]:
        return list(map(str, self.remarks))

    @property
    def findings(self) -> list[Finding]:
        return [one for one in self.remarks if isinstance(one, Finding)]


def packages_of(
    root: Path,
    entry: str,
    files: Sequence[ModelFile],
    options: ProjectOptions,
    *,
    is_discovered: bool,
    modules: Sequence[str] = (),
    may_have_nodes: bool = True,
) -> Packages:
    """`root`: the deployed folder or file. `entry`: the file of its app or model, or "".
    `modules`: more that it runs. `may_have_nodes`: the nodes' own packages are for its Python.

    Raises InvalidArgument, OSError."""
    project = _Project(root, entry, files, modules, is_discovered=is_discovered)
    if not (may_have_nodes or project.mode or lines_of(project.content)):  # its imports say what it took from them
        project.is_searched = True
    chosen = _choose_list(project, options)
    if chosen is None and not _needs_rewriting(project, options):
        return _kept(project, options)

    draft, unselected = _read_list(project, chosen, options)
    if not (may_have_nodes and chosen and not lines_of(chosen.read_bytes())):  # an empty file selects the nodes'
        _add_unlisted(draft, unselected, project, chosen)
    _add_own_packages(draft, project, chosen)
    withheld = draft.withhold_credentials([chosen or project.own_list, *project.lists])
    draft.files[REQUIREMENTS] = _requirements_file(draft, project, chosen)
    return Packages(
        list(draft.files.values()),
        tuple(dict.fromkeys(draft.path)),
        _notes(draft, project, chosen),
        withheld,
        {(chosen or project.own_list).resolve(), *(file for file, _ in draft.included)},
    )


@dataclass(frozen=True, slots=True)
class Survey:
    """What an app says about its packages, for an installer other than the workers'."""

    chosen: Path | None
    note: str
    imported: set[str]
    """With slashes for dots."""
    models: Mapping[str, Path]


def survey(root: Path, files: Sequence[ModelFile], modules: Sequence[str], options: ProjectOptions) -> Survey:
    """`modules`: those of the app, beginning with its own. Raises InvalidArgument, OSError."""
    project = _Project(root, modules[0] if modules else "", files, modules, is_discovered=True)
    project.is_searched = True
    chosen = _choose_list(project, options)
    note = _choice(chosen or "its imports", project.ignored_lists(chosen))
    return Survey(chosen, note, project.imported(has_list=chosen is not None), project.models)


class _Project:
    """What is deployed, before its packages are chosen."""

    def __init__(
        self, root: Path, entry: str, files: Sequence[ModelFile], modules: Sequence[str], *, is_discovered: bool
    ) -> None:
        self.root, self.entry, self.is_discovered = root, entry, is_discovered
        self._modules = modules
        self.files = {file.name: file for file in files}
        self.paths = {file.name: file.path for file in files if file.path}
        self.folder = root if root.is_dir() else root.parent
        self.app = (self.folder / entry).parent if entry else self.folder
        self.own_list = self.folder / REQUIREMENTS
        self.lists = _lists(root, entry, self.paths if is_discovered else {}) if root.is_dir() else []

        self.content = requirements_in(files)
        self.is_generated = REQUIREMENTS not in self.paths  # the model's kind has written the content
        self.mode = requirements.read_mode(self.content)
        self.is_searched = is_discovered and not self.mode  # an exported version has a mode

    @cached_property
    def models(self) -> Mapping[str, Path]:
        """The model files that its code uses."""
        found = used_models(self.paths, [self.entry] if self.entry in self.paths else self.paths)
        if self.is_discovered and not found:  # a variable may name the model
            return used_models(self.paths, self.paths)
        return found

    def imported(self, *, has_list: bool) -> set[str]:
        trees = modules_of(self.paths, [self.entry, *filter(self.paths.get, self._modules)])
        return _imported(self.files, trees.values(), self.models, has_list=has_list)

    def has_list(self, chosen: Path | None) -> bool:
        return bool(chosen or self.own_list in self.lists or self.content)

    def origin(self, chosen: Path | None) -> Path | str:
        """Where the packages come from, for a note."""
        if chosen or self.own_list in self.lists:
            return chosen or self.own_list
        if self.content:
            return "the model's files"
        return "its imports" if self.is_searched else "the nodes' own Python"

    def settings(self) -> list[Path]:
        """The files in which tools may find an index, from the entry's folder upwards."""
        if self.mode or not self.root.is_dir():
            return []
        files = (self.root / one / name for one in PurePosixPath(self.entry or "_").parents for name in SETTINGS)
        return [one for one in files if one.is_file() and one.resolve().is_relative_to(self.root.resolve())]

    def ignored_lists(self, chosen: Path | None) -> list[Path]:
        if self.mode:
            return []
        return [one for one in self.lists if _is_ignored(one, chosen or self.own_list, self.app)]


def _choose_list(project: _Project, options: ProjectOptions) -> Path | None:
    """None: the requirements.txt among the model's files, if there is one."""
    if options.requirements is not None:
        return options.requirements
    if options.groups or options.extras:
        return _list_with_groups(project.root, project.lists, project.app)
    if not project.is_searched:
        return None
    usable = (one for one in project.lists if not _is_development_lock(one))
    return next((one for one in usable if one.name == REQUIREMENTS or _names_packages(one, project.app)), None)


def _needs_rewriting(project: _Project, options: ProjectOptions) -> bool:
    return project.is_searched or bool(options.relax and project.content) or cannot_install(project.content)


def _kept(project: _Project, options: ProjectOptions) -> Packages:
    """The packages that the model's files already list (rule 1)."""
    files, content, notes = dict(project.files), project.content, list[str | Finding]()
    if (ignored := project.ignored_lists(None)) or options.relax:
        notes.append(_choice(project.origin(None), ignored))
    if project.own_list in project.lists:  # a kind speaks for the packages that it chooses
        notes += [*_unused_indexes(project, ()), *_cuda_notice(lines_of(content))]
    is_unfitted_code = project.entry.endswith(".py") and project.is_generated and not project.mode
    if is_unfitted_code and requirements.read_preferences(content):
        # A saved release without a wheel gives way to the nearest one, not to the newest.
        content += _text([FIT, *InstallOptions(keeps_pins=True).lines()])
        files[REQUIREMENTS] = made_file(REQUIREMENTS, content)
    return Packages(list(files.values()), (), notes)


def _read_list(project: _Project, chosen: Path | None, options: ProjectOptions) -> tuple[StoredList, _Unselected]:
    draft = StoredList(
        project.folder,
        dict(project.files),
        relax=options.relax or project.mode == RELAX,
        is_confined=options.requirements is None,
        options=InstallOptions(),
    )
    if chosen:
        return draft, _add_selected(draft, chosen, project.app, options)
    draft.options = read_options(project.content)
    draft.add(package_lists.pip_lines(lines_of(project.content), project.own_list), project.own_list)
    return draft, _Unselected(project.own_list)


def _add_unlisted(draft: StoredList, unselected: _Unselected, project: _Project, chosen: Path | None) -> None:
    """Add what the model needs and the selection lacks. Locked versions win."""
    selected = set(map(name_of, draft.lines))
    if chosen and project.is_generated:
        _add_needs_of_kind(draft, unselected, project)
    if project.is_searched or (unselected.entries and project.entry in project.paths):
        _add_imports(draft, unselected, project, has_list=project.has_list(chosen))
    if draft.options.lock and (added := set(map(name_of, draft.lines)) - selected):
        draft.options.added += sorted(added)
        unselected.constrain(draft)


def _add_needs_of_kind(draft: StoredList, unselected: _Unselected, project: _Project) -> None:
    written = lines_in(project.own_list) if project.own_list in project.lists else []
    needed = [line for line in lines_of(project.content) if line not in written]
    unselected.supply(draft, set(map(name_of, needed)))
    draft.lines = merged(draft.lines, needed)


def _add_imports(draft: StoredList, unselected: _Unselected, project: _Project, *, has_list: bool) -> None:
    names = project.imported(has_list=has_list)
    packages = {IMPORTS.get(name, name_of(name)) for name in names if name in IMPORTS or "/" not in name}
    unselected.supply(draft, packages)
    if project.is_searched:
        _add_well_known(draft, names)
        draft.notes += () if has_list else _guessed_list(project.folder, draft.lines, names)
        draft.preferences += [[OUTDATED[name]] for name in sorted(names & OUTDATED.keys())]


def _add_own_packages(draft: StoredList, project: _Project, chosen: Path | None) -> None:
    beside_list = chosen.parent if chosen else project.folder
    if project.is_discovered:
        draft.add_to_path(beside_list)
    above_entry = [project.folder / one for one in PurePosixPath(project.entry).parents]
    for folder in dict.fromkeys([*draft.installed, beside_list, *above_entry]):
        draft.add_metadata(folder)


def _requirements_file(draft: StoredList, project: _Project, chosen: Path | None) -> ModelFile:
    lines = [RELAX if draft.relax else FIT, *draft.options.lines(), *draft.lines]
    if not project.has_list(chosen):
        lines.insert(0, OWN_PACKAGES)
    if project.mode:
        preferences = requirements.read_preferences(project.content)
    else:
        preferences = [*preferences_for(project.models), *draft.preferences]
    return made_file(REQUIREMENTS, requirements.with_preferences(_text(lines), preferences))


def _notes(draft: StoredList, project: _Project, chosen: Path | None) -> list[str | Finding]:
    included = {file for file, _ in draft.included}
    ignored = [one for one in project.ignored_lists(chosen) if one.resolve() not in included]
    notes = [_choice(project.origin(chosen), ignored), *draft.notes]
    if not draft.options.lock:  # which has recorded the indexes that its packages came from
        notes += _unused_indexes(project, draft.named_indexes)
    if chosen and chosen.name in _UNLOCKED:
        for unread in filter(Path.is_file, map(chosen.with_name, _UNREAD_LOCKS)):
            text = f"warning: {unread} is not read: for its versions, export it to {REQUIREMENTS} or pylock.toml"
            notes.append(Finding.outside_container(Gain.ANY_PACKAGES, text) if unread.name == "pdm.lock" else text)
    if draft.relax and (lock := draft.options.lock):
        notes.append(f"warning: --relax also accepts compiled wheels whose hashes are not in {lock.name}")
    lines = [note.on_one_line() if isinstance(note, Finding) else one_line(note) for note in notes]
    return [*dict.fromkeys(lines), *_cuda_notice(draft.lines)]


def _unused_indexes(project: _Project, reported: Collection[str | Path]) -> Iterator[Finding]:
    """Warnings of the indexes in the settings of tools. An exported list does not repeat them."""
    for file in project.settings():
        with suppress(InvalidArgument, OSError), reading(file):  # no package is read from it
            for url in package_lists.indexes_in(file):
                if not is_pypi(url) and url not in reported:
                    text = one_line(
                        f"warning: {file} names the index {shown(url)}, but workers use their own pip's indexes: if "
                        f"packages must come from it, run `pip config set global.extra-index-url "
                        f"{'URL' if private(url) else shown(url)}` on each"
                    )
                    yield Finding.outside_container(Gain.ANY_PACKAGES, text)


@dataclass(slots=True)
class _Unselected:
    """The packages of the groups and extras that are not selected."""

    file: Path
    entries: dict[str, dict[str, list[Listed]]] = field(default_factory=dict)
    """By package, and by the flag that would select it."""

    def supply(self, draft: StoredList, needed: set[str]) -> None:
        """Add those of them that are needed (rule 2). Raises InvalidArgument."""
        lacking = set(map(library_of, needed)) - _libraries_in(draft.lines)
        for name, by_flag in self.entries.items():
            if library_of(name) not in lacking:
                continue
            lacking.remove(library_of(name))
            releases = {frozenset(one.requirement for one in entries) for entries in by_flag.values()}
            if draft.options.lock and len(releases) > 1:
                why = f"the project uses {name}, of which {self.file} has several releases"
                raise InvalidArgument(one_line(f"{why}: choose with {' or '.join(by_flag)}"))
            flag, entries = next(iter(by_flag.items()))
            draft.add([*self.entries.get(INDEX, {}).get(flag, ()), *entries], self.file)
            draft.notes.append(f"added, because the project uses it: {name}, in the version of `{flag}`")

    def constrain(self, draft: StoredList) -> None:
        for name in sorted(self.entries.keys() - {INDEX, *map(name_of, draft.lines)}):
            draft.constrain(next(iter(self.entries[name].values())), self.file)


def _add_selected(draft: StoredList, file: Path, app: Path, options: ProjectOptions) -> _Unselected:
    unselected = _Unselected(file)
    with reading(file):
        listing = open_list(file, app)
        selection = listing.select(file, options.groups, options.extras)
        listed = list(listing.packages(selection))
        names = {name_of(one.requirement) for one in listed} - {INDEX}
        alternatives = dict(listing.alternatives(selection))
        for flag, wider in alternatives.items():
            for one in listing.packages(wider):
                if (name := name_of(one.requirement)) not in names:
                    unselected.entries.setdefault(name, {}).setdefault(flag, []).append(one)
    draft.options = read_options(file.read_bytes()) if file.suffix == ".txt" else InstallOptions(listing.lock)
    draft.add(listed, file)
    if selection.flags():
        draft.notes.append(f"selected in {file}: {' '.join(selection.flags())}")
    if alternatives:
        draft.notes.append(f"not selected in {file}: {some_of(list(alternatives))}")
    unhashed = [line.partition(";")[0] for line in draft.lines if "==" in line and "--hash=" not in line]
    if listing.lock and unhashed:
        draft.notes.append(f"{file} has no hash of a wheel for {some_of(unhashed)}, so only the version is checked")
    return unselected


def _imported(
    files: Iterable[str], trees: Iterable[ast.Module], models: Mapping[str, Path], *, has_list: bool
) -> set[str]:
    """What the code and its pickles import from packages, with slashes for dots."""
    body = [one for tree in trees for one in tree.body]
    if has_list:  # other imports may be optional
        body = [one for one in body if isinstance(one, ast.Import | ast.ImportFrom)]
    own = {part for name in files if name.endswith(".py") for part in name.removesuffix(".py").split("/")}
    paths = [PurePosixPath(one) for one in imports(ast.Module(body, []))]
    names = {str(part) for one in paths for part in (one, *one.parents[:-1])}
    names |= {module for path in models.values() for module in _pickled_modules(path)}
    return names - own - STANDARD_MODULES


def _add_well_known(draft: StoredList, names: set[str]) -> None:
    needed, listed = {IMPORTS[name] for name in names & IMPORTS.keys()}, _libraries_in(draft.lines)
    if added := sorted(name for name in needed if library_of(name) not in listed):
        old = ((re.match(pin, line.lower()), its) for pin, its in TENSORFLOWS.items() for line in draft.lines)
        tensorflow = next((match.expand(its) for match, its in old if match), "tensorflow")
        added = [tensorflow if name == "tensorflow" else name for name in added]
        draft.lines += added
        draft.notes.append(f"added, because the project uses them and lists no version: {', '.join(added)}")


def _guessed_list(folder: Path, lines: Sequence[str], names: set[str]) -> list[str | Finding]:
    """The list to save also has the packages that only an image gets unasked."""
    unguessed = set(filter(str.isidentifier, names - IMPORTS.keys()))
    packages = [*lines, *(MODULES[name] for name in unguessed & MODULES.keys())]
    note = guessed_list_note(folder, packages, unguessed - MODULES.keys())
    if unguessed:
        return [Finding(Kind.UNLISTED_IMPORTS, "", note)]
    return [note] if packages else []


def library_of(package: str) -> str:
    return _VARIANT.sub("", package)


def _libraries_in(lines: Iterable[str]) -> set[str]:
    return {library_of(name_of(line.removeprefix(CONSTRAINT) if line.endswith(NEVER) else line)) for line in lines}


def _cuda_notice(lines: Sequence[str]) -> list[str]:
    """What the list itself shows. Only the worker's pip finds indirect dependencies."""
    if any(is_cuda(name_of(line)) for line in lines):
        return [CUDA_NOTICE]
    torches = [line for line in lines if name_of(line) == "torch"]
    return [TORCH_NOTE] if torches and not any("+cpu" in line for line in torches) else []


def _text(lines: Iterable[str]) -> bytes:
    return "".join(f"{line}\n" for line in dict.fromkeys(lines)).encode()


def _pickled_modules(file: Path) -> Iterator[str]:
    with suppress(InvalidArgument):  # whatever loads a damaged file reports that
        for piece in pieces(file) if is_pickle(file) else ():
            yield from (module for module in PICKLED if re.search(rb"%b\.[a-z_]" % module.encode(), piece))


def _lists(root: Path, entry: str, files: Iterable[str]) -> list[Path]:
    """The files that may list the packages, beginning with the nearest to the entry."""
    usual = []
    for folder in (root / one for one in PurePosixPath(entry or "_").parents):
        named_locks = _production_first(sorted(one.name for one in folder.glob("pylock.*.toml")))
        usual += [folder / name for name in (REQUIREMENTS, *LOCKS, *named_locks, *_UNLOCKED)]
    others = _production_first(filter(_OTHER_LIST.fullmatch, files))
    found = list(filter(Path.is_file, [*usual, *(root / name for name in others)]))
    return list(dict.fromkeys(_lock_above(one, found, (root / entry).parent) or one for one in found))


def _lock_above(file: Path, lists: Sequence[Path], app: Path) -> Path | None:
    """The lock in a higher folder that installs this file's package, as in a workspace."""
    if file.name not in PROJECT_FILES:
        return None
    for lock in lists:
        if lock.parent in file.parent.parents and _is_lock(lock) and not _is_development_lock(lock):
            with suppress(InvalidArgument, OSError), reading(lock):  # reported if the lock is used
                listed = open_list(lock, app).packages(Selection())
                if any(
                    isinstance(one.source, Path) and one.source.resolve() == file.parent.resolve() for one in listed
                ):
                    return lock
    return None


def _production_first(names: Iterable[str]) -> list[str]:
    return sorted(names, key=lambda name: not re.search("prod|api|serv", name))


def _is_lock(file: Path) -> bool:
    return file.name in LOCKS or file.name.startswith("pylock.")


def _is_development_lock(file: Path) -> bool:
    return file.name.startswith("pylock.") and bool(DEVELOPMENT.search(file.name))


def _list_with_groups(root: Path, lists: Sequence[Path], app: Path) -> Path:
    for file in lists:
        with reading(file):
            listing = open_list(file, app)
        if listing.groups or listing.extras or listing.lock:
            return file
    raise InvalidArgument(f"{root} has no list of packages with groups or extras: name one with --requirements")


def _names_packages(file: Path, app: Path) -> bool:
    """A pyproject.toml often has only the settings of tools."""
    try:
        with reading(file):
            listing = open_list(file, app)
            if listing.lock and (listing.groups or listing.extras):
                return True
            listed = [one for one in listing.packages(listing.select(file, (), ())) if one.requirement != INDEX]
    except InvalidArgument, OSError:  # reported if the file is used
        return True
    paths = [one.source for one in listed if isinstance(one.source, Path) and one.requirement not in INCLUDES]
    return len(listed) > len(paths) or any(path.suffix == ".whl" for path in paths)


def _is_ignored(file: Path, used: Path, app: Path) -> bool:
    is_locked = _is_lock(used) and file in (used.with_name("pyproject.toml"), used.with_suffix(""))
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
