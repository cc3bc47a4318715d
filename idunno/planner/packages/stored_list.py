# Writes the requirements.txt of a version, from the entries of a project's lists.
#
# Rule 1: a package from a URL, a path or a private index never becomes a bare name that another
#         index could supply.
# Rule 2: a list leads to no file outside the folder, unless the deployer has chosen that list. A
#         gateway runs this on uploads, outside any sandbox.
from __future__ import annotations

import configparser
import hashlib
import os
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.models import requirements
from idunno.models.findings import Finding, Gain, Refusal, findings_of
from idunno.models.kinds.files import FILES_MAX, REQUIREMENTS, model_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.known.pythons import STANDARD_MODULES
from idunno.models.requirements import CONSTRAINT, NEVER, WHEELS, indexes
from idunno.models.requirements.install_options import InstallOptions
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.packages import locks, package_lists
from idunno.planner.packages.known_packages import PLATFORMS
from idunno.planner.packages.own_package import PROJECT_FILES, UNKNOWN_VERSION, own_package
from idunno.planner.packages.package_lists import INCLUDES, INDEX, NO_INDEX, PRE
from idunno.planner.packages.selection import Listed, PackageList, Selection, may_apply_on_linux

_CREDENTIALS: Final = re.compile(r"(?i)https?://([^\s/@$]+@|\S{1,500}[?&]\w*(token|key|sig\w*)=[^$])")
_READS_METADATA: Final = re.compile(rb"importlib[._]metadata|importlib import .*metadata|pkg_resources")


@dataclass(slots=True)
class StoredList:
    """A requirements.txt that is being written. It changes `files`, and adds to `notes`."""

    root: Path
    files: dict[str, ModelFile]
    relax: bool
    is_confined: bool
    options: InstallOptions
    notes: list[str | Finding] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    preferences: list[list[str]] = field(default_factory=list)
    """The releases that old code needs."""
    path: list[str] = field(default_factory=list)
    included: set[tuple[Path, str]] = field(default_factory=set)
    installed: list[Path] = field(default_factory=list)
    """The project's folders that the list installs."""
    named_indexes: set[str | Path] = field(default_factory=set)
    _with_private_index: set[Path] = field(default_factory=set)

    def add(self, listed: Iterable[Listed], file: Path) -> None:
        for one in listed:
            if one.requirement in INCLUDES:
                self._include(Path(one.source), file, INCLUDES[one.requirement])
            elif one.requirement == INDEX:
                self._add_index(one.source, file)
            elif one.requirement == PRE:
                self.options.pre = True
            elif one.requirement == NO_INDEX:
                self.options.no_index = True
            elif not one.source:
                self._write(self._from_index(one, file), file)
            elif may_apply_on_linux(one.markers):
                self._write(self._from_elsewhere(one, file), file)

    def constrain(self, listed: Iterable[Listed], file: Path) -> None:
        """Hold these packages to their locked releases, if another one needs them."""
        for one in listed:
            name = name_of(one.requirement)
            if one.source and not one.hashes:
                self._write(_never(name), file)
                continue
            if one.source:
                self.options.private.append(name)
            self._write(self._with_built_wheels(one, file), file, CONSTRAINT)

    def add_to_path(self, project: Path) -> bool:
        """Make a folder's code importable, as installing it would. False if none of it is sent."""
        folders = [Path(os.path.relpath(one.resolve(), self.root.resolve())) for one in (project, project / "src")]
        code = [Path(name) for name in self.files if name.endswith(".py")]
        found = [one for one in folders if not one.parts or any(one in name.parents for name in code)]
        self.path += [one.as_posix() for one in found if one.parts]
        return bool(found)

    def add_metadata(self, project: Path) -> None:
        """Let `importlib.metadata` find the package in this folder. Most apps run without that, so
        what prevents it is no error."""
        try:
            with reading(project):
                package = own_package(project, self._may_read)
        except InvalidArgument as error:
            self._warn_of_metadata(f"does not know the project, because {error}")
            return
        if package is None or not (package.is_packaged or project in self.installed):
            return
        if name_of(package.name) in map(name_of, self.lines):  # it would hide the installed one
            return
        files = {file.name: file for file in package.files()}
        if len(self.files | files) > FILES_MAX:
            self._warn_of_metadata(f"does not know {package.name}, because the model has too many files")
            return
        self.files |= files
        if package.version == UNKNOWN_VERSION:
            self._warn_of_metadata(f"gives {package.name} the version {UNKNOWN_VERSION}: declare a literal one")

    def withhold_credentials(self, lists: Iterable[Path]) -> list[str]:
        """Remove the lists with a password from the files. Returns their names."""
        candidates = {*(one.resolve() for one in lists), *(one for one, _ in self.included)}
        withheld = []
        for name, file in list(self.files.items()):
            if name == REQUIREMENTS or file.path is None or file.path.resolve() not in candidates:
                continue
            may_have_token = name.endswith(".txt") and file.path.resolve() in self._with_private_index
            if may_have_token or any(map(_CREDENTIALS.search, lines_of(file.path.read_bytes()))):
                withheld.append(name)
                del self.files[name]
        return withheld

    def _warn_of_metadata(self, what: str) -> None:
        sources = (file.path for name, file in self.files.items() if file.path and name.endswith(".py"))
        if any(_READS_METADATA.search(path.read_bytes()) for path in sources):
            self.notes.append(f"warning: importlib.metadata {what}")

    def _write(self, one: Listed | None, file: Path, prefix: str = "") -> None:
        if one is None:
            return
        line = prefix + one.requirement
        if any(one.markers):
            line += " ; " + " and ".join(f"({marker})" for marker in one.markers if marker)
        if one.python and self.options.lock and not prefix:
            self.options.lock.package_pythons[line] = one.python
        try:
            self.lines += requirements.read_requirements(" --hash=".join([line, *one.hashes]).encode())
        except InvalidArgument as error:
            raise Refusal(f"{file}: {str(error).partition(': ')[2]}", *findings_of(error)) from None

    def _from_index(self, one: Listed, file: Path) -> Listed | None:
        name = name_of(one.requirement)
        if one.has_index_option:
            self.notes.append(f"the option after {name} in {file} is ignored, as by pip: it needs a line of its own")
        if name == "sklearn":
            self.notes.append(f"sklearn in {file} is read as scikit-learn")
            return Listed("scikit-learn", one.markers)
        if name in STANDARD_MODULES or name == "pkg-resources":
            self.notes.append(f"{name} in {file} is left out: it comes with Python")
            return None
        if name in PLATFORMS and not re.search("platform|os_name", "".join(one.markers)):
            self.notes.append(f"{name} in {file} is left out: it is not for Linux")
            return replace(one, markers=[*one.markers, f'sys_platform == "{PLATFORMS[name]}"'])
        may_relax = self.relax and not _is_exported(file)
        if may_relax and name == "psycopg2":
            self.notes.append("--relax takes psycopg2-binary for psycopg2")
            return Listed("psycopg2-binary" + one.requirement[len(name) :], one.markers)
        if self.options.lock:
            return self._with_built_wheels(one, file)
        if may_relax and one.hashes:
            self.notes.append(f"--relax ignores the hashes in {file}")
            return replace(one, hashes=())
        return one

    def _from_elsewhere(self, one: Listed, file: Path) -> Listed | None:
        """The entry for a package that no public index may supply (rule 1)."""
        name, source = name_of(one.requirement.removeprefix(CONSTRAINT)), one.source
        if isinstance(source, Path) and source.suffix == ".whl" and self._may_read(source):
            return self._own_wheels(one, [self._bring(source)])
        is_file = isinstance(source, Path) or source.endswith(".whl")
        if one.hashes and "==" in one.requirement and (not is_file or self._wheels_of(one.requirement)):
            self.options.private.append(name)
            return self._with_built_wheels(one, file)
        if wheels := self._wheels_of(one.requirement) or self._wheels_of(name)[:1]:
            return self._own_wheels(one, wheels)
        if isinstance(source, Path) and (self.add_to_path(source) or source.resolve() == file.parent.resolve()):
            if not one.is_virtual:
                self._install(source, file, package_lists.extras_of(one.requirement))
            return _never(name)
        why = one_line(
            f"{file} takes {name or 'a package'} from {indexes.shown(str(source))}, which workers do not use"
        )
        build = f"bring it with `pip wheel --no-deps -w {shlex.quote(str(self.root / WHEELS))} SOURCE`"
        if not self.relax:
            raise Refusal.outside_container(Gain.ANY_PACKAGES, f"{why}: {build}, or leave it out with --relax")
        text = f"{why}, so --relax leaves it out: if it is needed, {build}"
        self.notes.append(Finding.outside_container(Gain.ANY_PACKAGES, text))
        return _never(name)

    def _install(self, project: Path, by: Path, extras: Sequence[str]) -> None:
        self.installed.append(project)
        if "lock" not in by.name:  # which has their packages already
            for file in filter(self._may_read, (project / name for name in PROJECT_FILES)):
                self._include(file, by, extras=extras)

    def _own_wheels(self, one: Listed, wheels: Sequence[str]) -> Listed:
        """A line with a path takes no marker, extra or hash. A pin with the files' hashes does."""
        extras = ",".join(package_lists.extras_of(one.requirement))
        if len(wheels) == 1 and not (any(one.markers) or one.hashes or extras):
            return Listed(wheels[0])
        name = name_of(wheels[0])
        self.options.private.append(name)
        hashes = one.hashes or list(map(self._hash, wheels))
        return Listed(f"{name}[{extras}]=={_version_of(wheels[0])}", one.markers, hashes)

    def _with_built_wheels(self, one: Listed, file: Path) -> Listed:
        """Admit the wheels that the owner has built of a locked release."""
        for wheel in self._wheels_of(one.requirement) if one.hashes else ():
            if wheel.removeprefix(WHEELS) not in one.wheels and (digest := self._hash(wheel)) not in one.hashes:
                self.notes.append(f"{wheel} is accepted as your own build: {file} does not have its hash")
                one = replace(one, hashes=[*one.hashes, digest])
        return one

    def _wheels_of(self, requirement: str) -> list[str]:
        """The model's wheels of one release of a package: the pinned one, or else the first."""
        wheels = [name for name in self.files if requirements.wheel_of(name) and name_of(name) == name_of(requirement)]
        pinned = requirement.partition("==")[2]
        return [name for name in wheels if _version_of(name) == (pinned or _version_of(wheels[0]))]

    def _hash(self, name: str) -> str:
        with (self.files[name].path or self.root / name).open("rb") as file:
            return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"

    def _bring(self, wheel: Path) -> str:
        name = WHEELS + wheel.name
        before = self._hash(name) if name in self.files else ""
        self.files.pop(Path(os.path.relpath(wheel, self.root)).as_posix(), None)  # it is sent once
        self.files[name] = model_file(wheel, name)
        if before and before != self._hash(name):
            raise InvalidArgument(f"the project has two different wheels named {wheel.name}: keep one")
        return name

    def _add_index(self, place: str | Path, file: Path) -> None:
        if self.options.lock and place in self.named_indexes:  # a lock repeats it for each package
            return
        self.named_indexes.add(place)
        if isinstance(place, Path) and self._is_allowed(place) and self._add_wheel_folder(place, file):
            return
        url = str(place)
        if indexes.is_pypi(url):
            return
        shown = indexes.shown(url)
        if not indexes.private(url):
            self.options.public_indexes = sorted({*self.options.public_indexes, shown})
            effect = f"to add it, run `pip config set global.extra-index-url {shown}` on each"
        elif self.options.lock:
            effect = "these must have the locked files"
        else:
            self.options.private_indexes[indexes.fingerprint(url)] = shown
            self._with_private_index.add(file.resolve())
            effect = "it must be among them, unless all packages have hashes"
        text = f"warning: {file} names the index {shown}, but workers use their own pip's indexes: {effect}"
        self.notes.append(Finding.outside_container(Gain.ANY_PACKAGES, text))

    def _add_wheel_folder(self, folder: Path, file: Path) -> bool:
        """False if there is no such folder."""
        wheels = [self._bring(wheel) for wheel in sorted(folder.glob("*.whl")) if self._may_read(wheel)]
        sources = {name_of(one.name.rpartition("-")[0]) for one in folder.glob("*-*.tar.gz")}
        if unbuilt := sorted(sources - set(map(name_of, wheels))):
            self.notes.append(
                f"warning: {folder}, which {file} names, has no wheel of {some_of(unbuilt)}, and nothing is built: "
                f"the workers' index supplies them, unless you run {requirements.BUILD}"
            )
        return folder.is_dir() or folder == self.root / WHEELS

    def _include(self, file: Path, by: Path, prefix: str = "", extras: Sequence[str] = ()) -> None:
        if not self._may_read(file):
            flag = f"--requirements {shlex.quote(str(by))}"
            raise InvalidArgument(
                one_line(f"{by} includes {file}, which is not in {self.root}: if it exists, add {flag}")
            )
        if (key := (file.resolve(), prefix + ",".join(extras))) in self.included:
            return
        self.included.add(key)
        with reading(file):
            listed = list(open_list(file, file.parent).packages(Selection(extras=tuple(extras))))
        for one in listed:
            is_plain = not one.source and not one.requirement.startswith("-")
            self.add([replace(one, requirement=prefix + one.requirement) if is_plain else one], file)

    def _may_read(self, file: Path) -> bool:
        return file.is_file() and self._is_allowed(file)

    def _is_allowed(self, path: Path) -> bool:
        return not self.is_confined or path.resolve().is_relative_to(self.root.resolve())


def open_list(file: Path, app: Path) -> PackageList:
    """`app`: the folder of the code. Call this, and read its result, within `reading`."""
    readers: dict[str, Callable[[Path], PackageList]] = {
        r"uv\.lock": lambda one: locks.uv_lock(one, app),
        r"pylock\.(.*\.)?toml": locks.pylock,
        r"poetry\.lock": locks.poetry_lock,
        r"Pipfile\.lock": locks.pipfile_lock,
        r"Pipfile": package_lists.pipfile,
        r".*\.toml": package_lists.pyproject,
        r".*\.ya?ml": lambda one: PackageList(lambda _: package_lists.conda_environment(one)),
        r".*\.py": package_lists.setup_py,
        r".*\.cfg": package_lists.setup_cfg,
    }
    read = next((readers[name] for name in readers if re.fullmatch(name, file.name)), package_lists.requirements_txt)
    if not file.is_file():
        raise InvalidArgument(f"{file} is not a file: give --requirements a path from the current folder")
    return read(file)


@contextmanager
def reading(file: Path) -> Iterator[None]:
    """Turn the errors of a malformed file into InvalidArgument."""
    try:
        yield
    except InvalidArgument:
        raise
    except configparser.Error as error:  # its text would quote a line, and so a password
        raise InvalidArgument(f"{file} cannot be read ({type(error).__name__}): fix it") from None
    except (ValueError, SyntaxError, LookupError, TypeError, AttributeError, RecursionError) as error:
        why = one_line(f"{type(error).__name__}: {error}", characters_max=200)
        raise InvalidArgument(f"{file} cannot be read ({why}): fix it, or choose another with --requirements") from None


def _never(name: str) -> Listed | None:
    return Listed(CONSTRAINT + name + NEVER) if name else None


def _version_of(wheel: str) -> str:
    return wheel.partition("-")[2].partition("-")[0]


def _is_exported(file: Path) -> bool:
    """The hashes in such a file may be all that tells a private package."""
    return file.suffix == ".txt" and file.is_file() and bool(requirements.read_mode(file.read_bytes()))
