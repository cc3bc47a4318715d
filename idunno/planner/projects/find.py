# Finds what to serve in a path, and applies the deployer's options (decision 76).
#
# Rule 1: a model.py, or a model that is packaged for a server, keeps its kind and its files. But
#         unless it already serves, it yields to an app that the project starts.
# Rule 2: elsewhere one app wins, or else one model. All else is refused, with a command for each.
# Rule 3: the fetched files of a version are that version again.
from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_file_name
from idunno.base.text import document_text, some_of
from idunno.base.version import NODE_PYTHON
from idunno.models import model_toml
from idunno.models.configs import PRESETS
from idunno.models.findings import Finding, Gain, Kind, Offer, Refusal, Remedy, findings_of, with_findings
from idunno.models.hosted.web import WEB
from idunno.models.kinds import BUILT_IN, WITH_OWN_STEPS, FoundModel, find_model, kind
from idunno.models.kinds.code_paths import CodePaths
from idunno.models.kinds.files import ENTRY, REQUIREMENTS, files_in, made_file, model_file, whole
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.launch import Launch, Start
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.usage import is_model_file, modules_of, used_files
from idunno.models.known.credential_files import ENV_FILE, ENV_TEMPLATE
from idunno.planner.packages import own_python
from idunno.planner.packages.choosing import LISTS, Packages, packages_of
from idunno.planner.packages.selection import DEVELOPMENT
from idunno.planner.projects import apps, own_servers, saved_models, sending, variables
from idunno.planner.projects.apps import App
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.declarations import declared_pythons
from idunno.planner.projects.differences import READS_ENV_FILE, left_out_env_file
from idunno.planner.projects.drafts import draft_advice
from idunno.planner.projects.folder import HIDDEN, Folder, parents
from idunno.planner.projects.needed_files import RunningCode
from idunno.planner.projects.private_files import CREDENTIALS, credentials_among, private_files
from idunno.planner.projects.services import folder_for
from idunno.planner.projects.web_app import web_version
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import names_in
from idunno.planner.stored_findings import stored_findings

_PACKAGED: Final = (WITH_OWN_STEPS | {"sparkml"}) - {"python"}


def find_project(path: Path, api: str, choices: Choices, options: ProjectOptions) -> FoundModel:
    """The version that a file or folder stands for. Raises InvalidArgument, OSError."""
    path.stat()  # first, so that a missing file is reported as missing
    options = replace(options, path=options.path or str(path))
    options.check(api, choices)
    if preset := choices.options.get("image"):
        others = replace(choices, options={name: one for name, one in choices.options.items() if name != "image"})
        return _with_image(find_project(path, api, others, options), preset)
    if not (options.web or api or choices) and (exported := _exported(path)) is not None:
        return _finished(path, exported, RunFiles.in_folder(path).launch, options, is_discovered=False)
    try:
        return _in_folder(path, api, choices, options) if path.is_dir() else _of_file(path, api, choices, options)
    except RecursionError:
        raise InvalidArgument(f"{path} has code that is nested too deeply to be read: name it in {IGNORE}") from None


def _with_image(found: FoundModel, preset: str) -> FoundModel:
    """`--option image=...` is a line of model.toml, so the version's files say all."""
    if preset not in PRESETS or found.run_files.toml.image:
        raise InvalidArgument(f"--option image takes {', '.join(PRESETS)}, for a model whose .toml file has no image")
    own = [file for file in found.files if file.name == model_toml.NAME]
    texts = [document_text(file.path.read_bytes() if file.path else file.content) for file in own]
    toml = made_file(model_toml.NAME, "".join([f'image = "{preset}"\n', *texts]).encode())
    return replace(found, files=[*(file for file in found.files if file not in own), toml])


def _in_folder(path: Path, api: str, choices: Choices, options: ProjectOptions) -> FoundModel:
    folder = folder_for(path, options)
    try:
        return _chosen_in(folder, api, choices, options)
    except InvalidArgument as error:
        if not (options.web or "model.toml" in folder.files or saved_models.is_meant_as_model(folder)):
            with_findings(error, Finding.outside_container(Gain.OWN_IMAGE, ""))  # if it has one, whatever the cause
        sources = [name for name in folder.files if name.endswith(".py") and not folder.tree(name).body]
        invalid = next((name for name in sources if name in folder.invalid), None)
        if invalid is None or not (others := own_python.unsupported(declared_pythons(folder, invalid))):
            raise
        python = others[0]
        raise Refusal(f"{invalid} does not parse ({python}): {error}", python, *findings_of(error)) from None


def _chosen_in(folder: Folder, api: str, choices: Choices, options: ProjectOptions) -> FoundModel:
    path = folder.root
    every = [] if api or choices else _apps(folder, options)
    likely = apps.likeliest(folder, apps.named(folder, every, options.web) if options.web else every)
    if options.web or options.route or options.prefers_app:
        return _of_app(folder, likely, every, options)
    try:
        found = find_model(path, api, choices)
    except InvalidArgument as error:
        if likely and not saved_models.is_meant_as_model(folder):
            return _of_app(folder, likely, every, options)
        if likely:
            raise Refusal.offering(f"{error}; or serve its web app:", _offers(folder, likely, options)) from None
        found = _only_model(folder, error, api, choices, options)
        return _finished(path, found, Launch(), options, folder, is_discovered=True)
    if likely and _yields_to_app(folder, found, likely, options):
        return _of_app(folder, likely, every, options)
    if found.runtime in saved_models.BARE:
        whole(path / _entry(found)["entry"])
    if not (likely or api) and found.runtime in saved_models.BARE:
        _refuse_unserved_code(folder, found, options)
        found = replace(found, findings=saved_models.unserved_servers(folder))
    elif not (likely or api) and _may_be_part_of_server(folder, found):
        found = replace(found, findings=[*found.findings, *saved_models.unserved_servers(folder)])
    found = _with_ignored(folder, found, likely, options)
    return _finished(path, found, Launch(), options, folder, is_discovered=False)


def _refuse_unserved_code(folder: Folder, found: FoundModel, options: ProjectOptions) -> None:
    """For a folder of which only the model file would be served, without the code that calls it."""
    causes = saved_models.unusable_apps(folder) or [Finding.plain(draft_advice(folder.root, folder.files))]
    if causes[0].text and ENTRY not in folder.files:
        model = next(
            os.path.relpath(file.path, folder.root) for file in found.files if file.path and is_model_file(file.path)
        )
        alone = replace(options, path=os.path.join(options.path, model)).offer()
        choice = Finding(Kind.OTHER, "", "Or serve the model file alone:", offers=(alone,))
        raise Refusal(
            f"{options.path} cannot be served as it is: {str(causes[0]).rstrip()}\n\n{choice}", *causes, choice
        )


def _apps(folder: Folder, options: ProjectOptions) -> list[App]:
    """A start script may also test the variables of model.toml, and secrets."""
    tested: dict[str, str | None] = {}
    with suppress(InvalidArgument, OSError):  # the plan reports these files
        tested |= model_toml.of_folder(folder.root).env
        if options.env_file and options.env_file.is_file():
            tested |= dict.fromkeys(names_in(options.env_file))
    tested |= dict.fromkeys([*options.config.secrets, *options.access.secret_names])
    return apps.apps_in(folder, options.variables, tested)


def _only_model(
    folder: Folder, error: InvalidArgument, api: str, choices: Choices, options: ProjectOptions
) -> FoundModel:
    """If there is none, a script with its own server is the likelier thing to serve."""
    try:
        return saved_models.only_model(folder, error, api, choices, options)
    except InvalidArgument as refusal:
        causes = findings_of(refusal)
        names_server = any(one.kind == Kind.OWN_SERVER for one in causes)
        if api or choices or names_server or not (servers := saved_models.unserved_servers(folder)):
            raise
        reason = str(refusal).partition("\n\n")[0]  # without its commands or its draft
        kept = [one for one in causes if not one.offers]
        raise Refusal(f"{servers[0]}. As for a model alone, {reason}", servers[0], *kept) from None


def _may_be_part_of_server(folder: Folder, found: FoundModel) -> bool:
    """Many a Gradio app imports a model.py, or lies beside its weights."""
    if "model.toml" in folder.files:
        return False
    servers = [one for one in own_servers.servers_in(folder) if one.library != "bentoml"]
    if found.runtime == "python":
        return any(_entry(found)["entry"] in folder.imported(one.file)[0] for one in servers)
    return bool(servers)


def _of_file(path: Path, api: str, choices: Choices, options: ProjectOptions) -> FoundModel:
    if options.web and path.suffix != ".py":
        raise InvalidArgument(f"{path} is no Python module: for --web, deploy the project's folder")
    if path.suffix != ".py" or api or choices or not (options.web or apps.may_have_app(path)):
        found = _model_file(path, api, choices)
        if path.suffix == ".py" and not api:
            found = replace(found, findings=[*found.findings, *saved_models.unserved_script(path)])
        return _finished(path, found, Launch(), options, is_discovered=False)
    folder = folder_for(project_of(path), options)
    every, name = _apps(folder, options), os.path.relpath(path, folder.root)
    own = [app for app in every if app.file == name]
    if options.web:
        web = options.web if ":" in options.web else f"{name}:{options.web}"
        own = [app for app in apps.named(folder, every, web) if app.file == name]
    if not (options.web or options.route or options.prefers_app):
        try:
            found = _model_file(path, api, choices)
        except InvalidArgument:
            if not own:
                raise
        else:
            if not (own and saved_models.lacks_predict(folder.tree(name))):
                return _finished(
                    path, _with_ignored(folder, found, own, options), Launch(), options, is_discovered=False
                )
    return _of_app(folder, own, own, options, only_named=True)  # its folder may be a home directory


def _model_file(path: Path, api: str, choices: Choices) -> FoundModel:
    try:
        return find_model(path, api, choices)
    except InvalidArgument as error:
        if api or path.suffix != ".py" or not (servers := saved_models.unserved_script(path)):
            raise
        raise Refusal(f"{servers[0]}: use `--container`. As for a model alone, {error}", servers[0]) from None


def root_of(path: Path) -> Path:
    """The project's folder, in a deploy of a folder or of one of its modules."""
    return path if path.is_dir() else project_of(path)


def project_of(module: Path) -> Path:
    """The nearest folder that lists packages, up to the current one; or else the module's own,
    outside of its package."""
    above = list(Path(os.path.relpath(module)).parents) if module.resolve().is_relative_to(Path.cwd()) else []
    with_list = [one for one in above if any((one / name).is_file() for name in LISTS)]
    return [*with_list, *(one for one in module.parents if not (one / "__init__.py").exists()), module.parent][0]


def _of_app(
    folder: Folder, likely: Sequence[App], every: Sequence[App], options: ProjectOptions, *, only_named: bool = False
) -> FoundModel:
    folder.check_complete()
    if len(likely) != 1:
        what = f"{len(likely)} web apps" if likely else f"no web app {options.web or 'for --route'}"
        offers = _offers(folder, likely or every, options)
        how = "choose one" if offers else "name its module and variable with `--web MODULE:NAME`"
        remedy = Remedy(container="" if likely else Gain.OWN_SERVER)
        raise Refusal.of(Finding(Kind.OTHER, "", f"{options.path} has {what}: {how}", remedy, offers=offers))
    found, launch = web_version(folder, app := likely[0], options, only_named=only_named)
    modules = folder.imported(app.file)[0]
    if not options.web and (others := [str(one) for one in every if one.file not in modules]):
        found.notes.insert(1, f"not served: {some_of(others)}; `--web {shlex.quote(others[0])}` chooses another app")
    found.files.append(made_file(ENTRY, json.dumps({"entry": app.file, "api": ""}).encode()))
    return _finished(folder.root, found, launch, options, folder, is_discovered=True)


def _with_ignored(folder: Folder, found: FoundModel, ignored: Sequence[App], options: ProjectOptions) -> FoundModel:
    if not ignored:
        return found
    warning = (
        f"the web app in {some_of([app.file for app in ignored])} is NOT served, only "
        f"{_entry(found).get('entry') or 'the model'}, without the app's routes and preprocessing. To serve the app:"
    )
    return replace(found, findings=[Finding(Kind.OTHER, "", warning, offers=_offers(folder, ignored, options))])


def _offers(folder: Folder, candidates: Sequence[App], options: ProjectOptions) -> tuple[Offer, ...]:
    places = [".env", *(str(Path(app.file).with_name(".env")) for app in candidates if len(candidates) == 1)]
    found_there = [folder.root / one for one in places if folder.skipped.get(one) == HIDDEN]
    found_there = [path for path in found_there if not _is_supplied(path, options)]
    options = replace(options, env_file=options.env_file or next(iter(found_there), None))
    return tuple(replace(options, web=str(app)).offer() for app in candidates[: saved_models.SHOWN_MAX])


def _yields_to_app(folder: Folder, found: FoundModel, likely: Sequence[App], options: ProjectOptions) -> bool:
    """A model file lacks what its app does to each input (rule 2), and a module may be no model."""
    if ENTRY in folder.files:
        return False
    if any(app.command for app in likely) and options.previous.kind in ("", WEB) and "model.toml" not in folder.files:
        return True
    if found.runtime != "python":
        return found.runtime not in WITH_OWN_STEPS
    entry = _entry(found)["entry"]
    return entry in folder.files and "model.toml" not in folder.files and saved_models.lacks_predict(folder.tree(entry))


class _Export(msgspec.Struct):
    """What ENTRY records for rule 3."""

    runtime: str = ""
    hidden: list[str] = []
    entry: str = ""  # only to check its type


def _exported(path: Path) -> FoundModel | None:
    try:
        export = msgspec.json.decode((path / ENTRY).read_bytes() if (path / ENTRY).is_file() else b"{}", type=_Export)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidArgument(f"{ENTRY} is damaged ({error}): delete it") from None
    if not export.runtime:
        return None
    if not kind(export.runtime).runs_code:
        raise InvalidArgument(f"{ENTRY} is damaged (the kind {export.runtime} runs no code): delete it")
    hidden = [
        made_file(name, b"") if Path(name).name == sending.PLACEHOLDER else model_file(path / name, name)
        for name in map(check_file_name, export.hidden)
    ]
    start = RunFiles.in_folder(path).launch.start or Start()
    files = [*files_in(path, generated=2), *hidden]
    return FoundModel(export.runtime, files, findings=stored_findings(start.differences, start.findings))


def _entry(found: FoundModel) -> dict[str, Any]:
    file = next((file for file in found.files if file.name == ENTRY), made_file(ENTRY, b"{}"))
    return {"entry": "", "api": "", **json.loads(file.path.read_bytes() if file.path else file.content)}


def _finished(
    root: Path,
    found: FoundModel,
    launch: Launch,
    options: ProjectOptions,
    folder: Folder | None = None,
    *,
    is_discovered: bool,
) -> FoundModel:
    """The model with its packages and start settings, and without the file of its secrets."""
    entry = _entry(found)["entry"]
    _check_applies(root, found, options)
    if folder is not None and folder.skipped.get(entry) == IGNORE:
        raise InvalidArgument(f"{IGNORE} names {entry}, which is the model in {root}: deploy another file")
    found = _without_env_file(found, options.env_file)
    is_export = ENTRY in folder.files if folder else root.is_dir()
    if found.runtime != WEB and not is_export:  # an app's files have passed the same filter
        if folder is not None and found.runtime == "python":
            found, launch = _with_variables(folder, found, options)
        found = _without_private_files(root, found, folder, [*launch.defaults.values()], options)
    if kind(found.runtime).runs_code:
        found, launch = _with_environment(root, found, launch, options, folder, is_discovered=is_discovered)

    launch = msgspec.structs.replace(launch, route=options.route or launch.route, env={**launch.env, **options.env})
    found = _with_launch(found, launch, folder, is_discovered=is_discovered)
    found = replace(found, left_out=_left_out(found, folder, is_discovered=is_discovered))
    if is_export or not any(file.name.endswith(".py") for file in found.files):
        return found
    top, code = folder.root if folder else root.parent, _code_of(found)
    found = _with_needed_files(top, found, code.values(), options)
    left_out = found.left_out if folder else [one.name for one in top.glob("*.env*")]
    read = variables.env_files_read(top, left_out, code, found.env_files)
    if (refusal := variables.unsettled_env_file(top, read, options, found.secrets)) is not None:
        return replace(found, findings=[refusal, *found.findings], unused_env_file=Path(refusal.subject))
    return found if options.env_file else _with_env_warning(root, found, folder, options)


def _with_environment(
    root: Path,
    found: FoundModel,
    launch: Launch,
    options: ProjectOptions,
    folder: Folder | None,
    *,
    is_discovered: bool,
) -> tuple[FoundModel, Launch]:
    """The model with its Python and its packages. An engine's are idunno's to choose."""
    entry = _entry(found)["entry"]
    declared = {}
    if kind(found.runtime).select is not None and options.python:
        raise InvalidArgument(f"idunno chooses the Python of a model of kind {found.runtime}: omit --python")
    if folder is not None and not (options.python or kind(found.runtime).select):  # an export has no folder
        declared = _declared_pythons(launch, folder, entry)
    python = own_python.choice_for(options.python, found.files, declared)
    packages = packages_of(
        root,
        entry,
        found.files,
        options,
        is_discovered=is_discovered,
        modules=found.modules,
        may_have_nodes=NODE_PYTHON in python.allowed,
    )
    found, launch = _with_packages(found, launch, packages)
    found = replace(found, files=own_python.with_choice(found.files, python))
    added = [*own_python.unsupported(declared), *(_uninstalled(folder, found, packages) if folder else ())]
    return _with_differences(found, launch, added)


def _check_applies(root: Path, found: FoundModel, options: ProjectOptions) -> None:
    """Raises InvalidArgument for an option or setting that this kind of model would ignore."""
    if not kind(found.runtime).runs_code:
        options.refuse_for(f"a model of kind {found.runtime}, which runs no code")
    if found.runtime == WEB:
        return
    if options.route:
        raise InvalidArgument(f"--route is for a web app, but {root} is a model of kind {found.runtime}: omit it")
    if found.run_files.toml.threads:
        raise InvalidArgument(
            f"`threads` in model.toml is for a web app, but {root} is of kind {found.runtime}: omit it"
        )


def _without_env_file(found: FoundModel, env_file: Path | None) -> FoundModel:
    if env_file is None:
        return found
    private = {file.name: "--env-file" for file in found.files if file.path and file.path.samefile(env_file)}
    files = [file for file in found.files if file.name not in private]
    return replace(found, files=files, left_out={**found.left_out, **private})


def _with_variables(folder: Folder, found: FoundModel, options: ProjectOptions) -> tuple[FoundModel, Launch]:
    """For a model's own code. The image around it may be a server's, so the code must name them."""
    recipes = [one for one in recipes_in(folder) if "/" not in one.source and (one.kind == "image" or one.dockerfile)]
    code = "\n".join(_code_of(found).values()) if recipes else ""
    own, words = variables.for_sandbox(folder, recipes, None, code, "", options), set(re.findall(r"\w+", code))
    found = replace(
        found,
        secrets={name: value for name, value in own.secrets.items() if name in words},
        findings=[*found.findings, *(one for one in own.findings if one.subject in words)],
    )
    return found, Launch(defaults={name: value for name, value in own.defaults.items() if name in words})


def _code_of(found: FoundModel) -> dict[str, str]:
    """The text of each module that it runs."""
    paths = {file.name: file.path for file in found.files if file.path and file.name.endswith(".py")}
    entry = _entry(found)["entry"]
    names = found.modules or modules_of(
        paths, [entry] if entry in paths else paths if found.runtime in _PACKAGED else ()
    )
    return {name: paths[name].read_text(errors="replace") for name in names if name in paths}


def _without_private_files(
    root: Path, found: FoundModel, folder: Folder | None, values: Sequence[str], options: ProjectOptions
) -> FoundModel:
    """A tool has chosen the files of a packaged model, whose tables are a part of it."""
    toml, entry, top = found.run_files.toml, _entry(found)["entry"], root if root.is_dir() else root.parent
    declared = {entry, REQUIREMENTS, model_toml.NAME, toml.example, toml.labels_file}
    paths = {file.name: file.path for file in found.files if file.path}
    files = {name: path for name, path in paths.items() if name not in declared and path != root}
    trees = modules_of(paths, [entry]) if files and entry in paths else {}
    code = CodePaths(trees)

    def named() -> Collection[str]:
        if folder is None:  # a single file takes along only what it names
            return files
        given = [*values, *toml.env.values(), *options.variables.values()]
        if options.env_file and options.env_file.is_file():
            given.append(document_text(options.env_file.read_bytes(), "ignore"))
        used = used_files(paths, [entry], set(files))
        return {*used, *options.kept_files, *sending.named_files(folder, list(trees), code, given)}

    if found.runtime in _PACKAGED or kind(found.runtime).select is not None or found.runtime not in BUILT_IN:
        private = dict.fromkeys(credentials_among(top, files), CREDENTIALS)
    else:
        private = private_files(top, files, named)
    return replace(
        found,
        files=[file for file in found.files if file.name not in private],
        left_out={**found.left_out, **private},
        findings=[*found.findings, *(sending.unsent(private, code) if private else ())],
    )


def _with_needed_files(root: Path, found: FoundModel, code: Iterable[str], options: ProjectOptions) -> FoundModel:
    """A refusal takes the place of the warning on its file."""
    run = found.run_files
    texts = [*code, *map(repr, run.variables(options.variables).values())]
    running = RunningCode(root, texts, [file.name for file in found.files], options, run.launch.directory)
    refusals = {one.subject: one for one in running.refusals(found.left_out)}
    return replace(
        found, findings=[*refusals.values(), *(one for one in found.findings if one.subject not in refusals)]
    )


def _with_packages(found: FoundModel, launch: Launch, packages: Packages) -> tuple[FoundModel, Launch]:
    found = replace(
        found,
        files=packages.files,
        notes=[*found.notes, *packages.notes],
        noted=packages.findings,
        left_out={**found.left_out, **dict.fromkeys(packages.withheld, CREDENTIALS)},
    )
    added = [folder for folder in packages.path if folder != launch.directory]
    return found, msgspec.structs.replace(launch, path=tuple(dict.fromkeys([*launch.path, *added])))


def _with_launch(found: FoundModel, launch: Launch, folder: Folder | None, *, is_discovered: bool) -> FoundModel:
    """The model with an ENTRY that records its start and its hidden files (rule 3), if any."""
    entry = _entry(found)
    files = {file.name: file for file in found.files}
    chosen = [name for name in files if is_discovered or (folder is not None and name in folder.files)]
    hidden = sorted(name for name in chosen if "/." in f"/{name}") or entry.get("hidden", [])
    is_project = kind(found.runtime).runs_code and (hidden or is_discovered)
    if launch == Launch() and not is_project:
        return replace(found, files=list(files.values()))
    entry |= {"runtime": found.runtime, "hidden": hidden, "launch": msgspec.to_builtins(launch, order="sorted")}
    files[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
    return replace(found, files=list(files.values()))


def _left_out(found: FoundModel, folder: Folder | None, *, is_discovered: bool) -> dict[str, str]:
    """The reason for each file that is not sent. A kind may send what discovery skips."""
    sent = {file.name for file in found.files}
    if not is_discovered:
        sent |= {f"{parent}/" for name in sent for parent in parents(name)}
    skipped = folder.skipped if folder else {}
    return {name: why for name, why in {**skipped, **found.left_out}.items() if name not in sent}


def _uninstalled(folder: Folder, found: FoundModel, packages: Packages) -> Iterator[Finding]:
    """The differences of an app whose own build installs another list of packages."""
    for name, source in found.installed_lists.items():
        if folder.files[name].resolve() not in packages.sources and not DEVELOPMENT.search(name):
            text = f"it installs {name}, which idunno does not: name it with `--requirements`, or include it with `-r`"
            yield Finding.outside_container(Gain.ANY_PACKAGES, text, source)


def _with_differences(found: FoundModel, launch: Launch, added: Sequence[Finding]) -> tuple[FoundModel, Launch]:
    found = replace(found, findings=[*found.findings, *added])
    if launch.start is None or not added:
        return found, launch
    start = msgspec.structs.replace(launch.start, differences=(*launch.start.differences, *map(str, added)))
    return found, msgspec.structs.replace(launch, start=start)


def _declared_pythons(launch: Launch, folder: Folder, entry: str) -> dict[str, str]:
    return declared_pythons(folder, entry) if launch.start is None else launch.start.pythons


def _with_env_warning(root: Path, found: FoundModel, folder: Folder | None, options: ProjectOptions) -> FoundModel:
    names = [name for name, why in found.left_out.items() if why != IGNORE and ENV_FILE.fullmatch(name)]
    unused = [root / name for name in names if folder is None or _may_read(folder, found.modules, name)]
    if root.suffix == ".py" and (beside := root.with_name(".env")).is_file():
        unused.append(beside)
    unused = [path for path in unused if not _is_supplied(path, options)]
    if not unused:
        return found
    path = min(
        unused, key=lambda one: (one.name != ".env", bool(ENV_TEMPLATE.fullmatch(one.name)), "prod" not in one.name)
    )
    if path.name == ".env" and _is_supplied(path, options, found.secrets):
        return found
    live = None if ENV_TEMPLATE.fullmatch(path.name) else path
    return replace(found, findings=[left_out_env_file(path), *found.findings], unused_env_file=live)


def _is_supplied(env_file: Path, options: ProjectOptions, of_compose: Collection[str] = ()) -> bool:
    """Whether the name's settings or Compose, with the flags, supply all variables of this file."""
    if not (options.config.env or options.config.secrets or of_compose):
        return False
    supplied = {*options.variables, *options.config.secrets, *options.access.secrets, *of_compose}
    try:
        return names_in(env_file) <= supplied
    except OSError:
        return False


def _may_read(folder: Folder, modules: Sequence[str], env_file: str) -> bool:
    """Whether an app may need a file's variables. A library may read any of them, so the code must
    name one only if the file is a template, or lies beside another program."""
    if not modules or not folder.is_readable(env_file):
        return True
    is_above_code = any(parents(env_file)[0] in parents(name) for name in modules)
    if is_above_code and not ENV_TEMPLATE.fullmatch(env_file):
        return True
    code = "".join(map(folder.text, modules)).upper()  # pydantic's settings ignore case
    names = re.findall(r"(?m)^\s*(?:export )?(\w+)\s*=", folder.text(env_file))
    return bool(READS_ENV_FILE.search(code)) or not set(map(str.upper, names)).isdisjoint(re.findall(r"\w+", code))
