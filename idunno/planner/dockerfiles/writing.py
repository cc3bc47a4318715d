"""Writes the Dockerfile of a project: system packages, Python packages, large files, then code."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import without_login
from idunno.base.text import one_line, some_of
from idunno.models.findings import Finding, Kind
from idunno.models.hosted.downloads import without_address_look_up
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.known.credentials import is_credential, redacted
from idunno.planner.dockerfiles import libraries, syntax
from idunno.planner.dockerfiles.base_image import choose_python, has_only_wheels, system_packages
from idunno.planner.dockerfiles.index_access import INDEX, IndexAccess, index_access
from idunno.planner.dockerfiles.installing import READ_INDEX, Installation, installation, run_with_index
from idunno.planner.dockerfiles.layers import data_layers, other_names
from idunno.planner.dockerfiles.listing import Listing, list_packages
from idunno.planner.dockerfiles.manifests import manifest_of
from idunno.planner.dockerfiles.model_store import empty_model_store
from idunno.planner.dockerfiles.parts import CodeCopy, Parts, has_mutable_url
from idunno.planner.dockerfiles.ports import expected_port
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving, choose_serving
from idunno.planner.dockerfiles.static_files import with_static_files
from idunno.planner.dockerfiles.syntax import APP, in_app
from idunno.planner.dockerfiles.torch_index import with_usual_probe
from idunno.planner.packages.own_package import PROJECT_FILES
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.differences import lacking_env_files
from idunno.planner.projects.folder import joined, parents
from idunno.planner.projects.services import folder_for
from idunno.planner.projects.variables import unset_secret
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts import programs
from idunno.planner.starts.chains import after_steps
from idunno.planner.starts.hardware import CARD_VARIABLES
from idunno.planner.starts.private_values import secrets_of_environment
from idunno.planner.starts.run_settings import RunSettings
from idunno.planner.starts.volumes import mounted_code, unmounted

NAMED_MAX: Final = 50
"""Of the files and folders of code that are copied by name."""
_OF_THIS_MACHINE: Final = re.compile(rf"--mount=type=secret,\S+ (\\\n +)?|{re.escape(READ_INDEX)} \\\n && ")


@dataclass(frozen=True, slots=True)
class WrittenDockerfile:
    """A Dockerfile, and what its build needs."""

    text: str
    notes: list[str]
    findings: list[Finding]
    workers: int
    """The worker processes that its command asks for; 0: it does not say."""
    source: str
    """The file that its command is from, if any."""
    secrets: dict[str, bytes] = field(repr=False)
    """The content of each build secret, by its id."""
    hidden: tuple[str, ...] = field(repr=False)
    """The credentials among them, which the build's output must not show."""
    serving: Serving
    in_fingerprint: tuple[str, str]
    """As in Installation."""
    port: str
    """Where its server is expected, or "". It is not in the text, which the fingerprint covers."""
    parts: Parts

    @property
    def portable_text(self) -> str:
        """Without what depends on this machine's settings for pip, to compare two builds."""
        return _portable(self.text.replace(*self.in_fingerprint, 1))


def write_dockerfile(
    folder: Path, options: ProjectOptions, context: Mapping[str, int] | None = None
) -> WrittenDockerfile:
    """`context`: the size of each file that the build gets; by default, all that are not hidden.

    Raises InvalidArgument, OSError."""
    scanned = folder_for(folder, options)
    scanned.check_complete()
    if context is None:
        context = {name: path.stat().st_size for name, path in scanned.files.items()}
    try:
        options = replace(options, path=options.path or str(folder))
        return _written(Project(scanned, options, manifest_of(scanned), context))
    except RecursionError:
        raise InvalidArgument(f"{folder} has code that is nested too deeply to be read: name it in {IGNORE}") from None


def _written(project: Project) -> WrittenDockerfile:
    serving = with_static_files(project, choose_serving(project))
    listing = list_packages(project, serving)
    python = choose_python(project, serving, listing)
    base = f"python:{python}-slim"
    debian = system_packages(project, serving, listing)
    may_lack_compiler = libraries.COMPILER not in debian and not has_only_wheels(listing, python)
    access = index_access(project, "\n".join(listing.texts.values()), without_login())
    packages = installation(project, serving, listing, access, may_lack_compiler=may_lack_compiler)
    withheld = [name for name in packages.withheld if name in project.context]
    layers = data_layers(project.context, withheld)
    apart = [*withheld, *(name for layer in layers for name in layer)]
    code = _code_copy(project, apart)

    before = [
        f"FROM {base}",
        "ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore",
        *_system_layer(debian, access),
        syntax.workdir(""),
        *packages.before,
    ]
    data = [line for layer in layers for line in syntax.copy(layer)]
    copies, after = _code_lines(code), [*packages.after, *_start(project, serving, listing, access)]
    lines = [*(_code_stage(base, apart) if code.without else ()), *before, *data, *copies, *after]
    instructions = _portable("\n".join([*before, *after]))
    obstacle = _obstacle(listing, packages, after)
    parts = Parts(python, instructions, packages.inputs, layers, code, len(copies) + len(after), obstacle)
    if withheld:
        project.notes.append(f"{some_of(withheld)} has credentials, so pip reads it, but the image does not have it")
    findings = [*project.findings, *_differences(project, serving)]
    return WrittenDockerfile(
        "".join(f"{line}\n" for line in lines),
        list(dict.fromkeys(map(one_line, project.notes))),
        list(dict.fromkeys(one.on_one_line() for one in findings)),
        serving.workers,
        serving.recipe.source,
        access.secrets | packages.lists,
        tuple(sorted(filter(None, access.hidden), key=len, reverse=True)),
        serving,
        packages.in_fingerprint,
        expected_port(project, serving),
        parts,
    )


def _portable(instructions: str) -> str:
    return _OF_THIS_MACHINE.sub("", with_usual_probe(instructions))


def _obstacle(listing: Listing, packages: Installation, after: list[str]) -> str:
    """As in Parts."""
    if packages.after:
        return "the project is installed as a package"
    if any(line.startswith("RUN ") for line in after):
        return "a step of its build runs the project's code"
    return (
        "a package's URL has no `#sha256=` or commit id, so its content may change" if has_mutable_url(listing) else ""
    )


def _code_copy(project: Project, apart: list[str]) -> CodeCopy:
    """Names all other files, since only recent builders have `COPY --exclude`, unless they are too
    many, or COPY would misread a name or follow a link."""
    if not apart:
        return CodeCopy()
    names, folder = other_names(project.context, apart), project.folder
    if len(names) > NAMED_MAX or any(not syntax.can_copy(one) or (folder.root / one).is_symlink() for one in names):
        return CodeCopy(without=apart)
    without_files = folder.folders - {one for name in project.context for one in parents(name)}
    copied = tuple(one for one in (*names, *apart) if one.endswith("/"))
    empty = sorted(one for one in without_files if not one.startswith(copied))
    return CodeCopy(names, empty_folders=empty) if names and len(empty) <= NAMED_MAX else CodeCopy(without=apart)


def _code_lines(code: CodeCopy) -> list[str]:
    if not code.names:
        return [f"COPY --from=code {APP} ." if code.without else "COPY . ."]
    made = [syntax.run([shlex.join(["mkdir", "-p", *map(in_app, code.empty_folders)])])] if code.empty_folders else []
    return [*made, *syntax.copy(code.names)]


def _code_stage(base: str, apart: list[str]) -> list[str]:
    """It works for any project, but each build copies the large files once more."""
    return [
        "# The project without its large files, which get their own layers, and without credentials.",
        f"FROM {base} AS code",
        f"COPY . {APP}",
        syntax.run([shlex.join(["rm", "-rf", *map(in_app, apart)])]),
        "",
    ]


def _system_layer(packages: list[str], access: IndexAccess) -> list[str]:
    if not packages:
        return []
    commands = syntax.apt_install(packages)
    return [run_with_index(commands, [INDEX]) if access.has_proxy else syntax.run(commands)]


def _start(project: Project, serving: Serving, listing: Listing, access: IndexAccess) -> Iterator[str]:
    if variables := _variables(project, serving, listing):
        yield syntax.env(variables)
    if serving.directory:
        yield syntax.workdir(serving.directory)
    if steps := list(_build_steps(project, serving)):
        yield run_with_index(steps, list(access.secrets))
    yield syntax.cmd(after_steps(serving.steps, serving.command))


def _variables(project: Project, serving: Serving, listing: Listing) -> dict[str, str]:
    variables: dict[str, str] = {}
    for library in sorted(listing.names):
        variables |= libraries.VARIABLES.get(library, {})
    if "streamlit" in listing.names and not _sets_streamlits_address(project):
        variables |= without_address_look_up(())
    # As if the package in src/ were installed.
    packages = [one for one in serving.places if any(joined(one, base) in project.context for base in PROJECT_FILES)]
    sources = [joined(one, "src") for one in packages if joined(one, "src/__init__.py") not in project.context]
    if path := dict.fromkeys([*serving.path, *filter(project.has_folder, sources)]):
        variables["PYTHONPATH"] = ":".join(map(in_app, path))

    given = {"PORT", *project.options.env, *project.options.access.secret_names}
    given.update(secrets_of_environment(serving.recipe, project.options), CARD_VARIABLES if project.folder.gpus else ())
    for declared in (project.manifest, serving.recipe):
        for name, value in declared.env.items():
            if name in given:
                continue
            is_literal = value and value.isprintable() and "$" not in value and re.fullmatch(r"\w+", name, re.ASCII)
            is_left_empty = not value and name.isidentifier() and declared is serving.recipe
            if is_left_empty or (is_literal and not is_credential(name, value)):
                variables[name] = value
            elif not (is_literal and declared is serving.recipe):  # that is a secret of the version
                project.findings.append(unset_secret(declared.source, name))
    return variables


def _sets_streamlits_address(project: Project) -> bool:
    """A variable would override its settings file."""
    files = [name for name in project.context if name.endswith(".streamlit/config.toml")]
    return any(re.search(r"(?m)^[^#\n]*serverAddress", project.folder.text(name)) for name in files)


def _build_steps(project: Project, serving: Serving) -> Iterator[str]:
    """The rest of a platform's build command, such as `python train.py`."""
    for words in serving.recipe.build_steps:
        if words[0] != "cd" and (programs.system_packages(words) or programs.is_housekeeping(words, ())):
            continue
        line = " ".join(words)
        if re.search(r"[$`|]|(^| )\d?[<>]", line) or redacted(line) != line:
            project.warn(f"{serving.recipe.source}: `{redacted(line)}` is not run: write a Dockerfile")
        else:
            yield shlex.join(("bash", *words) if words[0].endswith(".sh") else words)


def _differences(project: Project, serving: Serving) -> Iterator[Finding]:
    """What the project declares or needs, and its container lacks."""
    folder, recipe = project.folder, serving.recipe
    for name in project.manifest.unapplied:
        yield Finding(Kind.SETTING, project.manifest.source, f"`{name}` is not applied")
    for companion in recipe.companions:
        yield Finding(Kind.SERVICE, recipe.source, f"`{redacted(companion)}` is not started")
    for volume in recipe.volumes:
        if not mounted_code(recipe.source, volume, folder.files):
            yield from unmounted(recipe.source, volume, recipe.workdir, folder.files, in_container=True)
    yield from () if project.options.env_file else lacking_env_files(recipe, folder.root)
    for other in recipes_in(folder):
        if other.error:
            yield Finding.plain(f"nothing of it is applied, because it cannot be read ({other.error})", other.source)
        if recipe.kind != "service" and (other.dockerfile or "python" in other.base):  # it may be the app's
            yield from RunSettings(other).unapplied()
    yield from empty_model_store(folder, serving)
    for name in serving.modules:
        text = folder.text(name)
        is_script = os.path.basename(name) in map(os.path.basename, serving.words)
        if is_script and re.search(r"(?m)^[^#\n]*\.run\(.*\bdebug *= *True", text):
            yield Finding.plain(
                "`debug=True` shows tracebacks and a console to callers: remove it, or add `--command`", name
            )
