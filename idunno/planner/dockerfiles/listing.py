"""Which Python packages an image gets: those of the project's list, and what that lacks."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text, one_line, some_of
from idunno.models.findings import Finding, Kind
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.releases import preferences_for, saved_releases
from idunno.models.known.imports import MODULES
from idunno.models.requirements import CONSTRAINT, WHEELS, split_hashes
from idunno.models.requirements.indexes import is_cuda
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.dockerfiles import libraries, tools
from idunno.planner.dockerfiles.limits import limits_for, limits_in_fingerprint
from idunno.planner.dockerfiles.pip_lists import PipList, line_of, missing_package
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.needs.code import Code
from idunno.planner.needs.databases import lacking_drivers
from idunno.planner.needs.environment import environment_of
from idunno.planner.needs.packages import implied_packages, spacy_models
from idunno.planner.packages.choosing import Survey, library_of, survey
from idunno.planner.packages.guessed_list import guessed_list_note
from idunno.planner.packages.known_packages import OUTDATED
from idunno.planner.packages.own_package import PROJECT_FILES, own_package
from idunno.planner.packages.package_lists import listed_in, toml_in
from idunno.planner.packages.selection import Listed, PackageList, Selection
from idunno.planner.packages.stored_list import open_list, reading
from idunno.planner.projects.folder import joined
from idunno.planner.projects.readme import readme_packages
from idunno.planner.starts import programs
from idunno.planner.starts.hardware import has_only_cpu_torch

_GIT: Final = re.compile(r"""\bgit\+\w+://|\bgit"? *[=:] *["']|type = "git\"""")
_READS_METADATA: Final = re.compile(r"importlib[._]metadata|importlib import .*metadata|pkg_resources")
_PIN: Final = re.compile(r"[^;=]*== *([\w.*]+)(\+\w+)? *(;|$)")
_FOR_GPUS: Final = {
    "onnxruntime-gpu": "onnxruntime-gpu[cuda,cudnn]",
    "tensorflow": "tensorflow[and-cuda]",
}
_OF_CONDA: Final = {"pytorch": "torch", "opencv": "opencv-python-headless", "py-xgboost": "xgboost"}


@dataclass(slots=True)
class Listing:
    """All that decides how an image's packages are installed."""

    pip: PipList
    file: Path | None = None
    tool: str = ""
    """The installer of the list, if that is not pip."""
    arguments: list[str] = field(default_factory=list)
    copied: list[str] = field(default_factory=list)
    """These two are the tool's."""
    unlocked: list[str] = field(default_factory=list)
    """The lines that the tool installs without a lock, with their URLs."""
    packages: list[str] = field(default_factory=list)
    """The listed ones, without URLs and hashes."""
    added: list[str] = field(default_factory=list)
    saved: list[str] = field(default_factory=list)
    """The releases that saved the model files, where the list leaves the choice open."""
    preferred: list[str] = field(default_factory=list)
    """What older code needs, and gets if that resolves."""
    needed: list[str] = field(default_factory=list)
    """What it gets otherwise, if that resolves."""
    in_fingerprint: list[str] = field(default_factory=list)
    """What stands for these two where builds are compared."""
    spacy_models: list[str] = field(default_factory=list)
    pythons: dict[str, str] = field(default_factory=dict)
    texts: dict[str, str] = field(default_factory=dict)
    """The content of each list, by its name."""

    @property
    def requirements(self) -> list[str]:
        return list(filter(None, [*self.packages, *self.added, *self.saved]))

    @property
    def names(self) -> set[str]:
        return set(map(name_of, self.requirements))

    @property
    def needs_git(self) -> bool:
        return any(map(_GIT.search, [*self.texts.values(), *self.pip.lines, *self.added]))

    @property
    def is_closed(self) -> bool:
        """Whether no package can be named beside the list."""
        return bool(self.tool) or any(re.search("--hash|--require-hashes", line) for line in self.pip.lines)


def list_packages(project: Project, serving: Serving) -> Listing:
    """Raises InvalidArgument, OSError."""
    folder = project.folder
    options = replace(project.options, requirements=project.options.requirements or _declared_list(project, serving))
    files = [ModelFile(name=name, path=path, size=project.context.get(name, 0)) for name, path in folder.files.items()]
    found = survey(folder.root, files, serving.modules, options)
    listing, unselected = Listing(PipList(project), found.chosen), dict[str, str]()
    if found.chosen:
        unselected = _read(project, listing, found.chosen, folder.root / serving.places[0])
    if not listing.tool:
        _finish_for_pip(project, listing)
    elif any(map(is_cuda, listing.names)) and not folder.gpus:
        project.notes.append(f"{found.chosen} has several GB of CUDA libraries: lock PyTorch's CPU build to save them")
    for file in listing.pip.files:
        listing.texts[project.name_of(file)] = "\n".join(lines_of(file.read_bytes()))

    has_includes = not listing.tool and len(listing.pip.files) > 1
    project.notes.append(f"packages come from {found.chosen}" if has_includes else found.note)
    _add_lacking(project, serving, listing, found, unselected)
    _add_implied(project, serving, listing)
    if found.chosen is None:
        _note_guessed_list(project, listing, found)
    _add_own_package(project, serving, listing)
    if not listing.is_closed:
        with reading(found.chosen or folder.root):
            _choose_releases(listing, found)
    for text in (*_mismatches(listing, found), *(_unused_gpu(listing) if folder.gpus else ())):
        project.warn(text)
    return listing


def _declared_list(project: Project, serving: Serving) -> Path | None:
    built = [name for words in serving.recipe.build_steps for name in programs.installed_lists(words)]
    names = [joined(project.manifest.requirements), *(joined(serving.directory, name) for name in built)]
    return next((project.folder.files[name] for name in names if name in project.folder.files), None)


def _read(project: Project, listing: Listing, file: Path, app: Path) -> dict[str, str]:
    """Returns the requirements of the groups and extras that are not selected, by their names."""
    if file.name in ("pixi.lock", "pixi.toml", "conda-lock.yml"):
        raise InvalidArgument(f"{file} needs conda, which the image lacks: write a Dockerfile")
    file = file.with_name("pyproject.toml") if file.name == "pdm.lock" else file
    with reading(file):
        packages = open_list(file, app)
        selection = packages.select(file, project.options.groups, project.options.extras)
        listing.tool = tools.tool_of(file)
        if not listing.tool and file.suffix not in (".toml", ".py", ".cfg", ".yml", ".yaml"):
            listing.pip.read(file)
            return {}
        listed = list(packages.packages(selection))
        if listing.tool:
            _read_for_tool(project, listing, file, listed, selection, app)
        else:
            listing.pip.files.append(file)
            listing.pip.is_rewritten = True
            listing.pip.add(listed, file)
        if file.suffix in (".yml", ".yaml"):
            _add_conda_packages(project, listing.pip, file)
        if packages.lock:
            listing.pythons[file.name] = " || ".join(packages.lock.pythons)
        return _unselected(packages, selection)


def _unselected(packages: PackageList, selection: Selection) -> dict[str, str]:
    others = (one for _, wider in packages.alternatives(selection) for one in packages.packages(wider))
    return {name_of(one.requirement): one.requirement for one in others if not one.source}


def _read_for_tool(
    project: Project, listing: Listing, file: Path, listed: list[Listed], selection: Selection, app: Path
) -> None:
    lock, declaration, *settings = map(file.with_name, tools.FILES[listing.tool])
    is_locked = lock.is_file() and (file == lock or listing.tool == "pdm")
    needed = [file] if tools.is_pylock(file) else [declaration, *([lock] if is_locked else [])]
    for path in needed:
        if project.name_of(path) not in project.context:
            why = f"{listing.tool} needs {path}, which the build does not get"
            raise InvalidArgument(f"{why}: add it to the project, or choose another list with --requirements")
    listing.pip.files += [*needed, *(one for one in settings if project.name_of(one) in project.context)]
    listing.copied += map(project.name_of, listing.pip.files)
    if listing.tool == "pdm" and is_locked:
        listed = list(_of_pdm_lock(listing, lock, selection))
    if not (is_locked or tools.is_pylock(file)):
        listing.unlocked = list(map(line_of, (one for one in listed if not one.requirement.startswith("-"))))

    member, later = "", None
    for one in listed:
        if isinstance(one.source, Path) and one.source.resolve() != file.parent.resolve():
            _add_local_for_tool(project, listing, one, file, is_locked=is_locked)
            member = name_of(one.requirement) if app.resolve().is_relative_to(one.source.resolve()) else member
            later = listing.pip.own.values()
        elif isinstance(one.source, Path) and (listing.tool == "pipenv" or tools.is_pylock(file)):
            _add_local_for_tool(project, listing, one, file, is_locked=is_locked)
        elif not one.requirement.startswith("-"):
            listing.packages.append(line_of(Listed(one.requirement, one.markers)))
    listing.arguments = tools.arguments(listing.tool, file, selection, is_locked=is_locked, member=member, later=later)


def _of_pdm_lock(listing: Listing, lock: Path, selection: Selection) -> Iterator[Listed]:
    content, groups = toml_in(lock), {"default", *selection.groups, *selection.extras}
    targets = content.get("metadata", {}).get("targets", ())
    listing.pythons[lock.name] = " || ".join(one.get("requires_python", "") for one in targets)
    for one in content.get("package", ()):
        if groups.intersection(map(name_of, one.get("groups", groups))):
            source = lock.parent / one["path"] if "path" in one else ""
            yield Listed(f"{one['name']}=={one.get('version', '0')}", [one.get("marker", "")], source=source)


def _add_local_for_tool(project: Project, listing: Listing, one: Listed, file: Path, *, is_locked: bool) -> None:
    name = project.name_of(Path(one.source))
    if name in project.context:
        listing.copied.append(name)
        return
    if not project.has_folder(name):
        raise missing_package(file, Path(one.source))
    is_skipped = listing.tool in ("uv", "poetry") and not tools.is_pylock(file) and not one.requirement.startswith("-")
    if is_skipped and not one.is_virtual:
        listing.pip.own[name] = name_of(one.requirement)
    if is_skipped and is_locked:
        listing.copied += [its for base in PROJECT_FILES if (its := joined(name, base)) in project.context]
    else:
        listing.copied.append(f"{name or '.'}/")
        project.notes.append(f"{listing.tool} reads {name or '.'}/, so a change there installs all packages again")


def _add_conda_packages(project: Project, pip: PipList, file: Path) -> None:
    """Only well-known names mean the same on PyPI."""
    rest = document_text(file.read_bytes(), "replace").partition("dependencies:")[2]
    text = re.split(r"(?m)^\w", "\n" + rest)[0]
    known = {name: name for name in (*MODULES.values(), *libraries.SERVERS.values())} | _OF_CONDA
    taken, missing = {"python", "pip", *map(name_of, pip.lines)}, []
    for name, version in re.findall(r"(?m)^ *- +(?:[\w-]+::)?(\w[\w.-]*)(?:=+(\d+(?:\.\d+)*))?", text):
        if name_of(name) in taken:
            continue
        if name in known:
            pip.lines.append(f"{known[name]}=={version}.*" if version else known[name])
        else:
            missing.append(name)
    project.notes.append(f"the image has no conda: pip installs the well-known packages and the pip section of {file}")
    if missing:
        how = "list them under `pip:`, add them with `--apt`, or write a Dockerfile"
        project.warn(f"{file}: conda's packages {some_of(missing, 10)} are not installed: {how}")


def _finish_for_pip(project: Project, listing: Listing) -> None:
    pip = listing.pip
    pip.drop(pip.own.values())  # an index may have a stranger's package of that name
    names = set(map(name_of, pip.lines))
    if "torch" in names and any(map(is_cuda, names)) and not (listing.is_closed or project.folder.gpus):
        pip.drop(name for name in names if re.fullmatch(r"(nvidia-(?!ml)|cuda-).*|triton", name))
        project.notes.append(f"the CUDA libraries in {listing.file} are left out: this container gets no GPU")
    if any(name.startswith(WHEELS) and name.endswith(".whl") for name in project.context):
        pip.archives.append(WHEELS)
    for line in (split_hashes(one)[0] for one in pip.lines if not one.startswith("-")):
        listing.packages.append(listed_in(line, Path()).requirement if "://" in line else line.strip())


def _add_lacking(
    project: Project, serving: Serving, listing: Listing, found: Survey, unselected: dict[str, str]
) -> None:
    listed = set(map(library_of, [*listing.names, *listing.pip.own.values()]))
    for line in project.manifest.packages:
        if line.startswith("-"):
            project.warn(f"{project.manifest.source}: the option {name_of(line)} is not applied")
        elif not any(
            name_of(one) == name_of(line) and (listing.tool or re.search("[=<>]", one)) for one in listing.packages
        ):
            listing.added.append(line)
            listed.add(library_of(name_of(line)))

    if found.chosen is None and (told := readme_packages(project.folder, serving.places)):
        listing.added += [line for line in told if library_of(name_of(line)) not in listed]
        listed.update(library_of(name_of(line)) for line in told)
        project.notes.append(
            f"it has no list of packages, so it gets those of its README's `pip install`: {some_of(told, 30)}"
        )

    known = {name.replace("-", "_"): name for name in unselected} | _known_packages(project)
    needed = {known[name] for name in found.imported if name in known} | set(_servers(serving))
    if "keras" in needed - listed and not (needed | listed) & {"tensorflow", "torch", "jax"}:
        needed.add("tensorflow")  # Keras declares no backend
    if lacking := sorted(unselected.get(name, name) for name in needed if library_of(name) not in listed):
        listing.added += lacking
        project.notes.append(f"added, because the project uses them and does not list them: {', '.join(lacking)}")


def _known_packages(project: Project) -> dict[str, str]:
    """By their modules."""
    if project.manifest.source == "README.md":  # every Space has these
        return MODULES | {name: name_of(name) for name in ("spaces", "datasets", "huggingface_hub")}
    return MODULES


def _note_guessed_list(project: Project, listing: Listing, found: Survey) -> None:
    listed = set(map(library_of, listing.names))
    others = filter(str.isidentifier, found.imported - _known_packages(project).keys())
    unknown = [name for name in others if name_of(name) not in listed]
    note = guessed_list_note(project.folder.root, listing.requirements, unknown)
    if unknown:
        without_paths = guessed_list_note(Path(), (), unknown)
        project.findings.append(Finding(Kind.UNLISTED_IMPORTS, "", note, public_text=without_paths))
    elif listing.requirements and not project.manifest.packages:
        project.notes.append(note)


def _add_implied(project: Project, serving: Serving, listing: Listing) -> None:
    """What its libraries need for its calls, and do not declare."""
    if not serving.modules:
        return
    code = Code.in_folder(project.folder, serving.modules, project.options.variables)
    environment = {**serving.recipe.env, **environment_of(project.options, project.options.env_file)}
    lacking = [*implied_packages(code, listing.requirements), *lacking_drivers(code, environment, listing.requirements)]
    has_websockets = re.search(r"websockets|wsproto|\[(standard|all)", " ".join(listing.requirements))
    if "uvicorn" in listing.names and code.calls(r".*\.(\w*websocket(_route)?|WebSocketRoute)") and not has_websockets:
        lacking.append("websockets")
    listing.added += lacking
    declared = [*listing.texts.values(), *listing.added, *map(" ".join, serving.recipe.build_steps)]
    listing.spacy_models = spacy_models(code, declared)
    if names := [*lacking, *listing.spacy_models]:
        project.notes.append(f"added, because its libraries need them for its calls: {', '.join(names)}")


def _servers(serving: Serving) -> Iterator[str]:
    """The packages of the servers and worker classes that the command names."""
    for word in serving.words:
        name = word.partition(".")[0] if word.endswith("Worker") else posixpath.basename(word)
        for one in (name, *re.findall(r"\b(uvicorn|waitress)\.\w+\(", word)):
            if one in libraries.SERVERS:
                yield libraries.SERVERS[one]


def _add_own_package(project: Project, serving: Serving, listing: Listing) -> None:
    """Only if the app needs more than its imports, because many a project does not build."""
    place = listing.file.parent if listing.file else project.folder.root
    try:
        with reading(place):
            package = own_package(place, lambda file: project.name_of(file) in project.context)
    except InvalidArgument as error:
        project.notes.append(one_line(f"the project's own package is not installed, because {error}"))
        return
    if package is None:
        return
    commands = {line.partition("=")[0].strip() for line in package.entry_points.get("console_scripts", ())}
    reads_metadata = any(_READS_METADATA.search(project.folder.text(name)) for name in serving.modules)
    setup = joined(project.name_of(place), "setup.py")
    script = project.folder.text(setup) if setup in project.folder.files else ""
    must_run = "ext_modules" in script or ("install_requires" in script and listing.file is None)
    if commands.intersection(serving.words) or (package.is_packaged and reads_metadata) or must_run:
        listing.pip.own[project.name_of(place)] = name_of(package.name)


def _mismatches(listing: Listing, found: Survey) -> Iterator[str]:
    """Another release may load a model file and predict differently."""
    for release, names in saved_releases(found.models).items():
        listed = (*listing.requirements, *listing.pip.constraints)
        lines = [line for line in listed if library_of(name_of(line)) == release.package]
        pins = [pin[1] for line in lines if (pin := _PIN.match(line))]
        if not lines or any(fnmatchcase(one, release.version) for pin in pins for one in (pin, f"{pin}.0")):
            continue
        saved = f"{release.package} {release.version} has saved {some_of(names)}"
        installed = f"gets {pins[-1]}" if pins else "may get another release"
        yield f"{saved}, but the image {installed}: pin {release.package}{release.specifier}, or train the model again"


def _unused_gpu(listing: Listing) -> Iterator[str]:
    """The base image has no CUDA, so only the packages bring it."""
    lines = " ".join([*listing.requirements, *listing.pip.lines])
    is_unlocked = listing.tool and listing.file and listing.file.name in ("pyproject.toml", "Pipfile")
    if has_only_cpu_torch(" ".join([lines, *(listing.texts.values() if is_unlocked else ())])):
        yield f"{listing.file} asks for PyTorch's CPU build, which uses no GPU: change it, or give `--requirements`"
    for name, better in _FOR_GPUS.items():
        if name in listing.names and not (re.search(rf"\b{name} *\[", lines) or any(map(is_cuda, listing.names))):
            yield f"{name} may not use the GPU, since the image has no CUDA of its own: list {better} instead"


def _is_left_open(release: str, listing: Listing, found: Survey) -> bool:
    """pip must satisfy every line of a package, so one pin or constraint decides."""
    lines = [line for line in (*listing.requirements, *listing.pip.constraints) if name_of(line) == name_of(release)]
    return all(release in (first for first, *_ in preferences_for(found.models, [line])) for line in lines)


def _choose_releases(listing: Listing, found: Survey) -> None:
    """Sets `saved`, and the limits of the other packages."""
    wanted = [OUTDATED[name] for name in sorted(found.imported & OUTDATED.keys())]
    for release, *beside in preferences_for(found.models, listing.requirements):
        is_published = ".dev" not in release
        if name_of(release) in listing.names and is_published and _is_left_open(release, listing, found):
            listing.saved.append(release)
            wanted += [line.removeprefix(CONSTRAINT) for line in beside]
    pinned = {name_of(line) for line in listing.requirements if _PIN.match(line)}

    def with_wanted(limits: list[str]) -> list[str]:
        return [line for line in dict.fromkeys([*wanted, *limits]) if name_of(line) not in pinned]

    constraints = [line for line in listing.pip.constraints if name_of(line) in listing.names]
    lines = [*listing.requirements, *constraints, *wanted]
    listing.preferred = with_wanted(limits_for(lines))
    listing.needed = with_wanted(limits_for(lines, only_needs=True))
    listing.in_fingerprint = with_wanted(limits_in_fingerprint([*listing.packages, *listing.added]))
