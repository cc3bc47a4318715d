"""What a project's source code suggests that it needs, beyond the options of its deploy."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from idunno.base.text import some_of
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.downloads import OFFLINE_VARIABLE, ONLINE
from idunno.models.hosted.link_advice import TARGET, Advice, Caller, is_service_name
from idunno.models.hosted.links import links_in
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.known.imports import MODULES
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.builds.build import Build
from idunno.planner.builds.started_code import started_modules
from idunno.planner.dockerfiles.libraries import PROGRAMS
from idunno.planner.needs.code import Code
from idunno.planner.needs.databases import database_servers, lacking_drivers
from idunno.planner.needs.downloads import Download, downloads_of, narrowed_to_defaults
from idunno.planner.needs.environment import environment_of
from idunno.planner.needs.outside_paths import outside_paths
from idunno.planner.needs.packages import implied_packages, spacy_models
from idunno.planner.needs.programs import programs_of
from idunno.planner.needs.services import HTTPS, HUB_CLIENTS, api_keys, local_services_of_page, services_of
from idunno.planner.projects.commands import file_of
from idunno.planner.projects.folder import TESTS
from idunno.planner.runs.options import ProjectOptions

MODULES_MAX: Final = 150
"""More code is mostly optional features, so only a run shows what it needs."""


def cache_advice(model: str) -> str:
    """What a container on a GPU has in place of `--fetch`."""
    return f"`idunno config {model} --cache-dir PATH --network 443` lets its workers download into a folder that lasts"


def guesses_for(options: ProjectOptions, found: FoundModel, build: Build | None) -> Iterator[Finding]:
    """Raises OSError."""
    if build is not None:
        modules = started_modules(build)
        if not modules and build.project.directory:  # the other folders are not in its image
            inside = [name for name in build.project.folder.files if name.startswith(f"{build.project.directory}/")]
            modules = [name for name in inside if name.endswith(".py") and not TESTS.search(name)]
        if len(modules or [name for name in build.project.folder.files if name.endswith(".py")]) > MODULES_MAX:
            return
        code = Code.in_folder(build.project.folder, modules, options.variables)
        yield from _of_streamlit(build, code)
        yield from _of_page(options, code)
        yield from _of_own_image(build, code)
    elif found.runtime in (WEB, "python"):
        if len(found.modules) > MODULES_MAX:
            return
        code = Code.of_version(found, options.variables)
        yield from _of_sandbox(found, code, _environment(options, found, None))
    else:
        return
    has_fetched = options.fetches or found.fetched is not None
    downloads = [] if has_fetched or options.fetch is False else list(_of_downloads(options, build, downloads_of(code)))
    yield from downloads
    if build is not None and build.project.folder.gpus:
        downloads = []  # they are not fetched
    if (downloads or options.fetches) and not options.fetch_only:
        yield from _of_spare_models(code)
    if (has_fetched or downloads) and OFFLINE_VARIABLE not in options.variables:
        for call in code.calls(HUB_CLIENTS)[:1]:
            text = f"with fetched files, {call.name} is refused: {ONLINE}"
            yield Finding(Kind.GUESS, call.file, text, Remedy(ports=(HTTPS,), env=((OFFLINE_VARIABLE, "0"),)))
    environment = _environment(options, found, build)
    yield from _of_services(options, found, code, _package_lists(found, build))
    yield from _of_database_servers(options, code, environment)


def _of_streamlit(build: Build, code: Code) -> Iterator[Finding]:
    """`st.secrets` reads only that file, and fails in the first session without it."""
    readers = [name for name in code.importers("streamlit") if "st.secrets" in build.project.folder.text(name)]
    if readers and not any(name.endswith(".streamlit/secrets.toml") for name in build.context.sizes()):
        how = "let it read `os.environ`, and set that with `--secret NAME`"
        text = f"it reads `st.secrets`, but its image gets no .streamlit/secrets.toml: {how}"
        yield Finding(Kind.GUESS, readers[0], text)


def _of_page(options: ProjectOptions, code: Code) -> Iterator[Finding]:
    """No refusal shows a call to the default of $PORT, which reaches the page itself."""
    allowed = {*options.access.ports, *options.config.network, *(one.port for one in links_in(options.config.links))}
    for host, port, file in local_services_of_page(code):
        if port not in allowed:
            setting = Caller(options.model).setting(host, port)
            text = f"it may call {host}:{port}: if that is a deployment, run {setting} with its name as {TARGET}"
            yield Finding(Kind.GUESS, file, text)


def _of_own_image(build: Build, code: Code) -> Iterator[Finding]:
    """Its owner may have tried the app only outside the image, where the program is installed."""
    may_install_more = re.search(r"\.sh\b|xargs|\$\(cat|--from", build.text)
    if build.written is not None or may_install_more or not re.match(r"(.*/)?python(:|$)", build.recipe.base):
        return
    for name, file in programs_of(code):
        if name in ("tesseract", "ffmpeg", "pdftoppm") and PROGRAMS[name].partition("-")[0] not in build.text:
            text = (
                f"it may run {name}, which {build.project.dockerfile} does not install: add Debian's {PROGRAMS[name]}"
            )
            yield Finding(Kind.GUESS, file, text)


def _of_sandbox(found: FoundModel, code: Code, environment: Mapping[str, str]) -> Iterator[Finding]:
    for program in programs_of(code):
        text = f"it may run {program.name}, but the sandbox starts no programs"
        yield Finding(Kind.GUESS, program.file, text, Remedy(container=Gain.PROGRAMS))
    for path, file in outside_paths(code, environment).items():
        text = f"it may write to {path}, but only a container can write outside the project"
        yield Finding(Kind.GUESS, file, text, Remedy(container=Gain.FILE_SYSTEM))
    if (listed := _requirements(found)) is None:  # it uses the worker's packages
        return
    lacking = [*implied_packages(code, listed), *spacy_models(code, listed)]
    lacking += lacking_drivers(code, environment, listed)
    if any(one.kind == Kind.UNLISTED_IMPORTS for one in found.noted):
        lacking += _unlisted_imports(code, set(map(name_of, listed)))
    if lacking:
        text = f"it may need {some_of(sorted(set(lacking)), 10)}, which its list of packages lacks"
        yield Finding(Kind.GUESS, "", text, Remedy(container=Gain.IMPLIED))


def _requirements(found: FoundModel) -> list[str] | None:
    file = next((one for one in found.files if one.name == REQUIREMENTS), None)
    if file is None:
        return None
    return list(lines_of(file.path.read_bytes() if file.path else file.content))


def _package_lists(found: FoundModel, build: Build | None) -> str:
    """A text that names the packages of its version."""
    if build is None:
        return " ".join(_requirements(found) or ())
    folder = build.project.folder
    return " ".join([build.text, *(folder.text(name) for name in folder.files if name.endswith(REQUIREMENTS))])


def _unlisted_imports(code: Code, listed: set[str]) -> list[str]:
    """An image gets the packages of more imports than the sandbox does."""
    if "transformers" in listed:
        listed = listed | {"huggingface-hub", "safetensors", "tokenizers"}
    own = {part for name in code.trees for part in name.removesuffix(".py").split("/")}
    return [
        name for module, name in MODULES.items() if name not in listed and module not in own and code.importers(module)
    ]


def _environment(options: ProjectOptions, found: FoundModel, build: Build | None) -> dict[str, str]:
    """The variables that the app has under the whole command. A secret's value is UNKNOWN."""
    declared = {**build.recipe.env, **build.service.env} if build else {**found.run_files.variables(), **found.secrets}
    return {**declared, **environment_of(options, options.env_file or found.unused_env_file)}


def _of_downloads(options: ProjectOptions, build: Build | None, downloads: list[Download]) -> Iterator[Finding]:
    if downloads and build is not None:
        built = _named_by_build(build)
        downloads = [one for one in downloads if re.split(r"[ /]", one.what)[-1] not in built]
    if not downloads:
        return
    first, names = downloads[0], some_of(list(dict.fromkeys(one.what for one in downloads)))
    has_network = HTTPS in (*options.access.ports, *options.config.network)
    where = f"{first.file}:{first.line}"
    if build is not None and build.project.folder.gpus:
        if not has_network:
            text = f"it downloads {names}, but a worker has no internet: {cache_advice(options.model)}"
            yield Finding(Kind.GUESS, where, text, Remedy(ports=(HTTPS,)))
        return
    fate = "which may change at any restart" if has_network else "but a worker has no internet"
    how = "`--fetch`" if all(one.code for one in downloads) else "`--fetch`, and `--warm` if only a request starts that"
    text = f"it downloads {names}, {fate}: add {how}"
    yield Finding(Kind.GUESS, where, text, Remedy(fetch=True))


def _of_spare_models(code: Code) -> Iterator[Finding]:
    only, spare = narrowed_to_defaults(code)
    if only:
        how = "name each that you need with `--fetch-only`"
        text = f"its default is {some_of(only)}, but `--fetch` alone also stores {some_of(spare)}: {how}"
        yield Finding(Kind.GUESS, "", text, Remedy(fetch_only=only))


def _of_database_servers(options: ProjectOptions, code: Code, environment: Mapping[str, str]) -> Iterator[Finding]:
    for product, port, file in dict.fromkeys(database_servers(code, environment)):
        if port not in (*options.access.ports, *options.config.network):
            how = f"run one where the workers can reach it, and add `--network {port}`"
            text = f"its database is {product.name}, whose server idunno does not start: {how}"
            yield Finding(Kind.GUESS, file, text, Remedy(ports=(port,)))


def _of_services(options: ProjectOptions, found: FoundModel, code: Code, packages: str) -> Iterator[Finding]:
    services, ports = services_of(code, packages), {*options.access.ports, *options.config.network}
    linked = {(link.host, link.port) for link in links_in(options.config.links)}
    for name, port, file in services:
        if (port in ports or (name.lower(), port) in linked) if port else (ports or linked):
            continue
        if link := Caller(options.model).advice(name, port, Advice()).text:
            links = (f"{name}:{port}",) if port and is_service_name(name) else ()
            remedy = Remedy(container=Gain.LINKS, links=links)
            yield Finding(Kind.GUESS, file, f"it may call {name}:{port}: {link}", remedy)
        else:
            needed = f"`--network {port}`" if port else "`--network PORT`, or a link (`idunno docs links`)"
            text = f"it may call {name}, which is refused without {needed}"
            yield Finding(Kind.GUESS, file, text, Remedy(ports=(port,) if port else ()))
    if services and not (options.env_file or found.unused_env_file):
        given = {*options.variables, *options.access.secret_names, *options.config.secrets}
        if keys := [one for one in api_keys(code) if one not in given]:
            text = f"it reads {some_of(keys)}, which is not set: for a key that it needs, add `--secret {keys[0]}`"
            yield Finding(Kind.GUESS, "", text)


def _named_by_build(build: Build) -> set[str]:
    """The words of the build's steps, with what their scripts download. The image has those."""
    folder, recipe = build.project.folder, build.recipe
    words = [word for step in recipe.build_steps for word in step]
    for script in [file_of(folder, recipe, word) for word in words if word.endswith(".py")]:
        if script:
            words += [one.what for one in downloads_of(Code.in_folder(folder, folder.imported(script)[0], recipe.env))]
    return set(re.findall(r"[\w.-]+", " ".join(words)))
