# The registry of model kinds, and the detection of a path's kind.
#
# Rule 1: a kind is an entry point of the group `idunno.kinds`. Built-in kinds are also listed here:
#         their order matters, and a node need not scan its packages to find them.
# Rule 2: plug-ins are tried before the built-in kinds, and cannot reuse their names.
# Rule 3: everything a worker needs is in the model's files: its packages in requirements.txt, and
#         what to open in ENTRY. Both are generated here.
from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.version import VERSION
from idunno.models import model_toml
from idunno.models.columns import listed
from idunno.models.findings import Finding, Gain, Refusal, findings_of, offered_commands, offers_in
from idunno.models.kinds.files import ENTRY, REQUIREMENTS, files_in, made_file, toml_files, whole
from idunno.models.kinds.folders import repository_at, with_own_files
from idunno.models.kinds.interface import Kind, ModelFile
from idunno.models.kinds.releases import preferring
from idunno.models.kinds.repositories import CONFIG, Choices, Conversion, Repository, Selection
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.unknown import NoSingleModel, incomplete, needs_own_server, refusal, unsupported
from idunno.plugins.runtimes import registry

if TYPE_CHECKING:
    from idunno.models.fetched.archives import FetchedFiles
    from idunno.models.images.image import SavedImage

GROUP: Final = "idunno.kinds"
WITHOUT_CODE: Final = frozenset(("xgboost", "lightgbm", "catboost", "onnx", "sparkml"))
"""Their loaders import and evaluate nothing of a model's files. Any other kind may."""
WITH_OWN_STEPS: Final = frozenset(("python", *registry.WRAPPING_KINDS))
"""Their owner has said how an input reaches the model, so no other file of a folder is needed."""
BUILT_IN: Final = {
    **registry.WRAPPING_KINDS,
    "python": "idunno.runtimes.python.find:KIND",
    **registry.LIBRARY_KINDS,
    "upstream": "idunno.runtimes.upstream.find:KIND",
    "web": "idunno.runtimes.web.find:KIND",
}
"""The first kind that recognises a path wins. Kinds that wrap other models come first."""
FILES_SHOWN: Final = 8
LISTED_LENGTH_MAX: Final = 320
"""Longer names are generated ones, such as Spark's, which tell a user nothing."""


@dataclass(frozen=True, slots=True)
class FoundModel:
    runtime: str
    files: list[ModelFile]
    notes: list[str] = field(default_factory=list)
    """Warnings to show the user at deploy."""
    conversion: Conversion | None = None
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The reason for each file or folder of a project that is not sent."""
    findings: Sequence[Finding] = ()
    """What of the project the version lacks. Shown last, and in the error of a failed deploy."""
    noted: Sequence[Finding] = ()
    """The findings that `notes` already tell."""
    modules: Sequence[str] = ()
    """Those that an app runs, with its script and the ones that it names in strings."""
    installed_lists: Mapping[str, str] = field(default_factory=dict)
    """The package lists that an app's own build installs, each with the file that says so."""
    env_files: Sequence[str] = ()
    """Those that an app's start loads."""
    unused_env_file: Path | None = None
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The credentials of its Dockerfile and the private values of its Compose service, to seal."""
    image: SavedImage | None = None
    """Of a version that runs in a container. It is stored beside `files`."""
    fetched: FetchedFiles | None = None
    """Its downloads, whether they are new or kept. They are stored beside `files` too."""

    @property
    def warnings(self) -> list[str]:
        return list(map(str, self.findings))

    @property
    def app_commands(self) -> str:
        """The commands that would serve an app which this model ignores."""
        return offered_commands(offers_in(self.findings))

    @property
    def local(self) -> list[ModelFile]:
        """The user's own files, without generated ones."""
        return [file for file in self.files if file.path is not None]

    @property
    def run_files(self) -> RunFiles:
        return RunFiles.among(self.files)

    def origin(self) -> Origin:
        """Only for a model that `assemble` has made."""
        return origin_of(next(file.content for file in self.files if file.name == ENTRY))

    def listed(self) -> str:
        """The user's files with their sizes."""
        shown = [f"{file.name} ({size_text(file.size)})" for file in self.local[:FILES_SHOWN]]
        if len(shown) > 1 and sum(map(len, shown)) > LISTED_LENGTH_MAX:
            return f"{len(self.local)} files ({size_text(sum(file.size for file in self.local))})"
        more = self.local[FILES_SHOWN:]
        return ", ".join(
            [*shown, f"{len(more)} more ({size_text(sum(file.size for file in more))})"] if more else shown
        )


@dataclass(frozen=True, slots=True)
class Origin:
    """What ENTRY records of a model from a repository, so that a cluster file can be compared with
    it. Empty for any other model."""

    kind: str = ""
    source: str = ""
    choices: Choices = field(default_factory=Choices)
    digest: str = ""
    """Of local files, if a conversion has replaced some."""


def kind(name: str) -> Kind:
    """Raises InvalidArgument if the kind is not installed on this machine."""
    where = BUILT_IN.get(name) or plugins().get(name)
    if where is None:
        raise InvalidArgument(
            f"idunno {VERSION} cannot serve models of kind {name[:40]!r}: known kinds are "
            f"{', '.join(sorted([*BUILT_IN, *plugins()]))}. A plug-in must be installed on every node"
        )
    try:
        found = import_object(where)
    except Exception as error:
        raise InvalidArgument(f"the plug-in {where} cannot be imported: {error!r}; fix it or remove it") from error
    if not isinstance(found, Kind) or found.name != name:
        raise InvalidArgument(f"the plug-in {where} is not a Kind with the name {name}: fix it or remove it")
    return found


def import_object(where: str) -> Any:
    """Import the object at "module:name"."""
    module, _, name = where.partition(":")
    return getattr(import_module(module), name)


@cache
def plugins() -> dict[str, str]:
    """The "module:name" of each kind that another package adds."""
    from importlib.metadata import entry_points

    return {one.name: one.value for one in entry_points(group=GROUP) if one.name not in BUILT_IN}


def find_model(path: Path, api: str = "", choices: Choices | None = None) -> FoundModel:
    """The model in a file or folder. `api`: its entry point. Raises InvalidArgument, OSError."""
    path.stat()  # first, so that a missing file is reported as missing
    choices, notes = choices or Choices(), list[str]()
    if (found := _selected(path, api, choices) if choices else _exported(path)) is not None:
        return found
    try:
        found = _recognised(whole(path), api, notes)
    except InvalidArgument as error:
        # A checkpoint of transformers also has optimizer.pt and the like, which are no models.
        if choices or not (path / CONFIG).is_file() or (path / "model.py").exists():
            raise
        try:
            found = _selected(path, api, choices)
        except InvalidArgument as other:
            raise Refusal(f"{error}; as a Hugging Face model: {other}", *findings_of(error)) from None
        if found is None:
            raise
    if found is not None and choices:
        raise InvalidArgument(f"{path} is a model of kind {found.runtime}, which takes no {choices}: omit that")
    if found is None and not choices:
        found = _selected(path, api, choices)
    if found is None:
        if why := unsupported(repository_at(path), choices):
            raise needs_own_server("; ".join([f"{path} cannot be served as it is: {why}", *notes]))
        raise NoSingleModel.outside_container(Gain.OWN_SERVER, "; ".join([refusal(path), *notes]))
    return found


def _recognised(path: Path, api: str, notes: list[str]) -> FoundModel | None:
    """The model of the first kind whose `find` knows the path."""
    from idunno.models.kinds.usage import ignored_warning  # too heavy for a starting node

    for one in _kinds(notes):
        found = one.find(path, api)
        if found is None:
            continue
        if api and not found.api:
            raise InvalidArgument(f"{path} is a model of kind {one.name}, which has one entry point: omit --api")
        files = {file.name: file for file in found.files}
        if (toml := files.get(model_toml.NAME)) is not None and toml.path is not None:
            toml_files(toml.path)  # report errors before anything is uploaded
        if path.is_dir() and one.runs_code and (links := links_out(path, found.files)):
            notes.append(f"symbolic links point outside {path}, and their targets are uploaded: {listed(links)}")
        if one.name == "onnx" and (path / CONFIG).is_file() and (path / "tokenizer.json").is_file():
            notes.append(f"{path} is served as ONNX, which takes token ids: with `--task`, it takes texts")
        used = models_in_use(one, {name: file.path for name, file in files.items() if file.path}, found.entry)
        if path.is_dir():
            notes += ignored_warning(path, used.values(), found.entry, is_bare=one.name not in WITH_OWN_STEPS)
        if one.runs_code:
            files[ENTRY] = made_file(ENTRY, json.dumps({"entry": found.entry, "api": found.api}).encode())
            if found.requirements and REQUIREMENTS not in files:
                files[REQUIREMENTS] = made_file(REQUIREMENTS, "\n".join([*found.requirements, ""]).encode())
            if REQUIREMENTS in files:
                files[REQUIREMENTS] = preferring(files[REQUIREMENTS], used)
        return FoundModel(one.name, list(files.values()), [*notes, *found.notes])
    return None


def models_in_use(of: Kind, files: Mapping[str, Path], entry: str) -> dict[str, Path]:
    """The model files among a model's files that it loads."""
    from idunno.models.kinds.usage import used_models

    if entry in files and of.name in BUILT_IN:
        return used_models(files, [entry])
    return used_models(files, files if of.opens is None else of.opens(files))


def _selected(path: Path, api: str, choices: Choices) -> FoundModel | None:
    """The model of the first kind whose `select` knows the path."""
    from idunno.models.kinds.usage import ignored_warning

    if (selected := select(repository_at(path), choices)) is None:
        return None
    of, selection = selected
    if api:
        raise InvalidArgument(f"{path} is a model of kind {of.name}, which has one entry point: omit --api")
    found = assemble(of, selection, with_own_files(path, selection.files), choices=choices)
    if path.is_dir():
        found.notes.extend(ignored_warning(path, [path / name for name in selection.files], ""))
    return found


def _exported(path: Path) -> FoundModel | None:
    """The files of a deployed version, as `idunno export` fetches them. They have been selected and
    converted already."""
    origin = origin_of((path / ENTRY).read_bytes()) if (path / ENTRY).is_file() else Origin()
    name = origin.kind
    return FoundModel(name, files_in(path)) if name and kind(name).select is not None else None


def select(repository: Repository, choices: Choices) -> tuple[Kind, Selection] | None:
    """The kind that serves a repository, and what it needs of it. Raises InvalidArgument."""
    if incomplete(repository):  # its weights alone would answer as another model; a GGUF file is whole
        whole_files = {name: size for name, size in repository.sizes.items() if name.lower().endswith(".gguf")}
        repository = replace(repository, sizes=whole_files)
    for one in _kinds([]):
        if one.select is not None and (selection := one.select(repository, choices)) is not None:
            return one, selection
    return None


def assemble(
    of: Kind,
    selection: Selection,
    files: Sequence[ModelFile],
    source: str = "",
    choices: Choices | None = None,
) -> FoundModel:
    """The model with the selected `files`, which are on this machine. Raises OSError."""
    named = {file.name: file for file in files}
    if selection.requirements and REQUIREMENTS not in named:
        named[REQUIREMENTS] = made_file(REQUIREMENTS, "\n".join([*selection.requirements, ""]).encode())
    digest = _digest(named.values()) if selection.conversion is not None and not source else ""
    origin = msgspec.to_builtins(Origin(of.name, source, choices or Choices(), digest))
    entry = {"entry": "", "api": "", "settings": dict(selection.settings), **origin}
    named[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
    return FoundModel(of.name, list(named.values()), list(selection.notes), selection.conversion)


def origin_of(entry: bytes) -> Origin:
    """From the content of ENTRY. Raises InvalidArgument."""
    try:
        return msgspec.convert(json.loads(entry), Origin)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise InvalidArgument(f"{ENTRY} is damaged ({error}): delete it") from None


def _digest(files: Iterable[ModelFile]) -> str:
    from blake3 import blake3

    parts = [
        (file.name, (blake3(file.content) if file.path is None else blake3().update_mmap(file.path)).hexdigest())
        for file in files
    ]
    return str(blake3(json.dumps(parts).encode()).hexdigest())


def settings_of(folder: Path) -> tuple[dict[str, Any], str]:
    """The settings and the source of a model from a repository, in a worker's folder of it."""
    entry = json.loads((folder / ENTRY).read_bytes()) if (folder / ENTRY).is_file() else {}
    return entry.get("settings", {}), entry.get("source", "")


def entry_of(folder: Path, of: Kind) -> tuple[Path, str]:
    """What to open in a worker's folder of a model, and its entry point. Raises InvalidArgument."""
    if not of.runs_code:
        return folder, ""
    if (folder / ENTRY).is_file():
        entry = json.loads((folder / ENTRY).read_bytes())
        return folder / entry["entry"], entry["api"]
    found = of.find(folder, "")  # its files were deployed one by one
    if found is None:
        raise InvalidArgument(f"the model's files are not a model of kind {of.name}: see `idunno docs models`")
    return folder / found.entry, found.api


def links_out(folder: Path, files: Iterable[ModelFile]) -> list[str]:
    inside = folder.resolve()
    return [file.name for file in files if file.path is not None and not file.path.resolve().is_relative_to(inside)]


def _kinds(notes: list[str]) -> Iterator[Kind]:
    """All usable kinds. A broken plug-in is reported in `notes` and blocks no other kind."""
    for name in sorted(plugins()):
        try:
            yield kind(name)
        except InvalidArgument as error:
            notes.append(str(error))
    yield from map(kind, BUILT_IN)


def size_text(count: int) -> str:
    return f"{count / 1e6:,.1f} MB" if count >= 100_000 else f"{max(1, round(count / 1000))} kB"
