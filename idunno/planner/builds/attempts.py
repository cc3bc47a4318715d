"""One way to deploy a project, and what its code needs beyond that."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from idunno.base.text import some_of
from idunno.models.hosted.changed_files import is_within
from idunno.models.hosted.companions import folder_advice, marked
from idunno.models.hosted.downloads import OFFLINE_VARIABLE, ONLINE
from idunno.models.hosted.link_advice import TARGET, Caller
from idunno.models.hosted.links import links_in
from idunno.models.hosted.volumes import normal_path
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.kinds.repositories import Choices
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.builds.build import Build
from idunno.planner.builds.plans import plan_container
from idunno.planner.builds.started_code import started_code
from idunno.planner.builds.versions import container_version
from idunno.planner.dockerfiles.libraries import MODULES, PROGRAMS
from idunno.planner.needs.code import Code
from idunno.planner.needs.downloads import Download, downloads_of
from idunno.planner.needs.kept_files import kept_paths
from idunno.planner.needs.packages import implied_packages, spacy_models
from idunno.planner.needs.programs import programs_of
from idunno.planner.needs.services import HTTPS, HUB_CLIENTS, api_keys, local_services_of_page, services_of
from idunno.planner.projects.commands import file_of
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import unsupplied


@dataclass(frozen=True, slots=True)
class Attempt:
    """The options of a deploy that was made or planned, and what it would lack."""

    options: ProjectOptions
    found: FoundModel | None = None  # None: it was refused
    build: Build | None = None
    needs: Sequence[str] = ()  # the warnings that follow from its code
    messages: Sequence[str] = ()  # its other warnings, and its error


def plan_attempt(options: ProjectOptions, found: FoundModel | None = None) -> Attempt:
    """`found`: its files, if they are known. Raises InvalidArgument, OSError."""
    build = None
    if options.container:
        plan = plan_container(options.path, options, lambda name, path: "")
        found, build = found or container_version(plan, None), plan.build
    found = found or find_project(Path(options.path), "", Choices(), options)
    needs = list(_needs(Attempt(options, found, build), found))
    return Attempt(options, found, build, needs, unsupplied([*found.other_pythons, *found.warnings], options.config))


def _needs(attempt: Attempt, found: FoundModel) -> Iterator[str]:
    options = attempt.options
    if attempt.build is not None:
        modules, directory = started_code(attempt.build)
        code = Code.in_folder(attempt.build.project.folder, modules, options.variables)
        yield from _of_streamlit(attempt.build, code)
        yield from _of_page(options, code)
        yield from _of_own_image(attempt.build, code)
    elif found.runtime in (WEB, "python"):
        code, directory = Code.of_version(found, options.variables), found.run_files.launch.directory
        yield from _of_sandbox(found, code)
    else:
        return
    has_fetched = options.fetches or found.fetched is not None
    downloads = [] if has_fetched or options.fetch is False else list(_of_downloads(attempt, downloads_of(code)))
    yield from downloads
    if (has_fetched or downloads) and OFFLINE_VARIABLE not in options.variables:
        for call in code.calls(HUB_CLIENTS)[:1]:
            yield f"{call.file}: with fetched files, {call.name} is refused: {ONLINE}"
    yield from _of_services(options, found, code)
    yield from _of_files(options, code, directory)


def _of_streamlit(build: Build, code: Code) -> Iterator[str]:
    """`st.secrets` reads only that file, and fails in the first session without it."""
    readers = [name for name in code.importers("streamlit") if "st.secrets" in build.project.folder.text(name)]
    if readers and not any(name.endswith(".streamlit/secrets.toml") for name in build.context.sizes()):
        how = "let it read `os.environ`, and set that with `--secret NAME`"
        yield f"{readers[0]}: it reads `st.secrets`, but its image gets no .streamlit/secrets.toml: {how}"


def _of_page(options: ProjectOptions, code: Code) -> Iterator[str]:
    """No refusal shows a call to the default of $PORT, which reaches the page itself."""
    allowed = {*options.access.ports, *options.config.network, *(one.port for one in links_in(options.config.links))}
    for host, port, file in local_services_of_page(code):
        if port not in allowed:
            setting = Caller(options.model).setting(host, port)
            yield f"{file}: it may call {host}:{port}: if that is a deployment, run {setting} with its name as {TARGET}"


def _of_own_image(build: Build, code: Code) -> Iterator[str]:
    """Its owner may have tried the app only outside the image, where the program is installed."""
    may_install_more = re.search(r"\.sh\b|xargs|\$\(cat|--from", build.text)
    if build.written is not None or may_install_more or not re.match(r"(.*/)?python(:|$)", build.recipe.base):
        return
    for name, file in programs_of(code):
        if name in ("tesseract", "ffmpeg", "pdftoppm") and PROGRAMS[name].partition("-")[0] not in build.text:
            yield f"{file}: it may run {name}, which {build.project.dockerfile} does not install: add Debian's {PROGRAMS[name]}"


def _of_sandbox(found: FoundModel, code: Code) -> Iterator[str]:
    for program in programs_of(code):
        yield f"{program.file}: it may run {program.name}, but the sandbox starts no programs"
    file = next((one for one in found.files if one.name == REQUIREMENTS), None)
    if file is None:  # it uses the worker's packages
        return
    listed = list(lines_of(file.path.read_bytes() if file.path else file.content))
    lacking = [*implied_packages(code, listed), *spacy_models(code, listed)]
    if any(note.startswith("no package is guessed") for note in found.notes):
        lacking += _unlisted_imports(code, set(map(name_of, listed)))
    if lacking:
        yield f"it may need {some_of(sorted(set(lacking)), 10)}, which its list of packages lacks"


def _unlisted_imports(code: Code, listed: set[str]) -> list[str]:
    """An image gets the packages of more imports than the sandbox does."""
    if "transformers" in listed:
        listed = listed | {"huggingface-hub", "safetensors", "tokenizers"}
    own = {part for name in code.trees for part in name.removesuffix(".py").split("/")}
    return [
        name for module, name in MODULES.items() if name not in listed and module not in own and code.importers(module)
    ]


def _of_files(options: ProjectOptions, code: Code, directory: str) -> Iterator[str]:
    for path, file, obstacle, needs_folder in kept_paths(code, directory):
        if is_within(marked(path) if needs_folder else path, options.config.volumes):
            continue
        lost = f"{file}: what it writes to {path} ends with its process"
        if needs_folder:
            yield f"{file}: {folder_advice(path)}"
        elif obstacle:
            yield f"{lost}, and {obstacle}: move it into a new folder, and make that a volume"
        elif path.startswith("/") and not options.container:
            yield f"{lost}: only a container can keep a path outside the project"
        else:
            yield f"{lost}: set `--volume {shlex.quote(normal_path(path))}`"


def _of_downloads(attempt: Attempt, downloads: list[Download]) -> Iterator[str]:
    if downloads and attempt.build is not None:
        built = _named_by_build(attempt.build)
        downloads = [one for one in downloads if re.split(r"[ /]", one.what)[-1] not in built]
    if not downloads:
        return
    first, names = downloads[0], some_of(list(dict.fromkeys(one.what for one in downloads)))
    has_network = HTTPS in (*attempt.options.access.ports, *attempt.options.config.network)
    fate = "which may change at any restart" if has_network else "but a worker has no internet"
    how = "`--fetch`" if all(one.code for one in downloads) else "`--fetch`, and `--warm` if only a request starts that"
    yield f"{first.file}:{first.line}: it downloads {names}, {fate}: add {how}"


def _of_services(options: ProjectOptions, found: FoundModel, code: Code) -> Iterator[str]:
    services, ports = services_of(code), {*options.access.ports, *options.config.network}
    linked = {(link.host, link.port) for link in links_in(options.config.links)}
    for name, port, file in services:
        if (port in ports or (name.lower(), port) in linked) if port else (ports or linked):
            continue
        if link := Caller(options.model).remedy(name, port, ""):
            yield f"{file}: it may call {name}:{port}: {link}"
        else:
            needed = f"`--network {port}`" if port else "`--network PORT`, or a link (`idunno docs links`)"
            yield f"{file}: it may call {name}, which is refused without {needed}"
    if services and not (options.env_file or found.unused_env_file):
        given = {*options.variables, *options.access.secret_names, *options.config.secrets}
        for key in (one for one in api_keys(code) if one not in given):
            yield f"it reads the key {key}, which is not set: add `--secret {key}`"


def _named_by_build(build: Build) -> set[str]:
    """The words of the build's steps, with what their scripts download. The image has those."""
    folder, recipe = build.project.folder, build.recipe
    words = [word for step in recipe.build_steps for word in step]
    for script in [file_of(folder, recipe, word) for word in words if word.endswith(".py")]:
        if script:
            words += [one.what for one in downloads_of(Code.in_folder(folder, folder.imported(script)[0], recipe.env))]
    return set(re.findall(r"[\w.-]+", " ".join(words)))
