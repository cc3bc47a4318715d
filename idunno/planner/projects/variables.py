# The variables that a project sets for its code.
#
# Rule 1: a literal value applies, below the deployment's settings. A credential is sealed.
# Rule 2: in the sandbox, a path of the image becomes the project's path.
# Rule 3: an env file may be for development, so its owner must give it or ignore it.
from __future__ import annotations

import os
import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.variables import READ_AT_START, expanded, is_settable
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.models.known.credential_files import ENV_FILE, ENV_TEMPLATE
from idunno.models.known.credentials import is_credential
from idunno.models.requirements import indexes
from idunno.planner.projects.commands import Command, origins
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import names_in
from idunno.planner.starts.hardware import CARD_VARIABLES
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.servers import PYTHON

_OF_THE_IMAGE: Final = re.compile(
    r"PYTHON(UNBUFFERED|DONTWRITEBYTECODE|FAULTHANDLER|IOENCODING|UTF8|PATH|_VERSION)=.*|PYTHONHASHSEED=random"
    r"|((PIP|PIPENV|POETRY|UV|DEBIAN|FLASK_RUN)_\w+|(FLASK|QUART)_APP|VIRTUAL_ENV|PATH|PORT|HOST|HOME)=.*"
    r"|(APP_MODULE|WEB_CONCURRENCY|GUNICORN_CMD_ARGS|UVICORN_(HOST|PORT|WORKERS))=.*|FLASK_ENV=production"
    r"|(LANG|LC_\w+)=(C|en_US)\b.*"
)
"""The variables that change no response, or that idunno has read as a part of the command. They
apply only if the code reads them."""
_NAMES_INDEX: Final = re.compile(r"(PIP|UV)_\w*(INDEX|INDEX_URL|FIND_LINKS)|PIPENV_PYPI_MIRROR")
_UNRESOLVED: Final = re.compile(r"\$[{(A-Za-z_]")
_SWITCH: Final = re.compile(r"(?i)[\d.]{0,5}|true|false|yes|no|on|off")
_ABSOLUTE: Final = re.compile(r"(sqlite[\w+]*:///|file:(?://)?|)(/(?!/).*)")
_IN_FILE_SYSTEM: Final = re.compile(
    r"\w*(DIR(ECTORY)?|HOME|FILE|FOLDER|CACHE|(MODEL|DATA|DB|DATABASE)S?_PATH|_DATA)=.*"
    r"|\w+=(sqlite.*|file:.*|/(opt|usr|var|root|home|tmp|mnt|srv|etc|run|data)(/.*)?)"
)
"""Other values that begin with a slash are paths of URLs, as in API_PREFIX=/v1."""
_LOADS_ENV: Final = re.compile(
    r"""(?m)^[^#\n]*?(\b(load_dotenv|dotenv_values|read_env)\b *[(=]|\b(from|import) decouple\b|["'/]\.env["'])"""
)
_RUNS_APP: Final = re.compile(r"(?m)^[^#\n]*\bapp\w*\.run\(")


@dataclass(slots=True)
class Variables:
    """What a version gets of its project's variables, and the findings on the rest."""

    defaults: dict[str, str] = field(default_factory=dict)  # as in Launch
    secrets: dict[str, str] = field(default_factory=dict, repr=False)  # as in FoundModel
    findings: list[Finding] = field(default_factory=list)

    def add(self, name: str, value: str, options: ProjectOptions) -> None:
        """Apply the value if it is literal (rule 1)."""
        if _UNRESOLVED.search(value) or not is_settable(name) or name in CARD_VARIABLES:
            return
        if _SWITCH.fullmatch(value) or not is_credential(name, value):
            self.defaults[name] = value
        elif name not in supplied_names(options):
            self.secrets[name] = value


def for_sandbox(
    folder: Folder,
    recipes: Sequence[Recipe],
    command: Command | None,
    code: str,
    directory: str,
    options: ProjectOptions,
) -> Variables:
    """`code`: the text of its modules. `directory`: where it runs."""
    found = Variables()
    read = set(re.findall(r"""["'](\w+)["']""", code)) - {"PATH", "HOME", "PYTHONPATH", "VIRTUAL_ENV"}
    for name, (recipe, source, value) in _declared(recipes, command).items():
        is_named = bool(re.search(rf"(?i)\b{re.escape(name)}\b", code))
        is_of_the_image = _OF_THE_IMAGE.fullmatch(f"{name}={value}") or (value == recipe.workdir and not is_named)
        if _NAMES_INDEX.fullmatch(name):
            for url in (one for one in value.split() if "://" in one and not indexes.is_pypi(one)):
                text = f"the index {indexes.shown(url)} is not used: workers use their own pip's"
                found.findings.append(Finding.outside_container(Gain.ANY_PACKAGES, text, source, Kind.SETTING))
        elif is_of_the_image and name not in read:
            continue
        elif _UNRESOLVED.search(value):
            found.findings.append(unset_secret(source, name))
        elif READ_AT_START.fullmatch(name):
            text = f"{name}={value} is not applied"
            found.findings.append(Finding(Kind.SETTING, source, text, Remedy(container=Gain.VARIABLES), name))
        elif (host := _other_service(recipe, name, value)) and (is_named or name == "DATABASE_URL"):
            found.findings += [] if name in supplied_names(options) else [_unreachable(source, name, value, host)]
        elif (own := _in_project(folder, recipe, name, value, directory)) is None:
            text = f"the variable {name} is not set, because it names a path of the image: if needed, add `--env`"
            found.findings.append(Finding(Kind.VARIABLE, source, text, Remedy(container=Gain.VARIABLES), name))
        else:
            found.add(name, own, options)
    return found


def _declared(recipes: Sequence[Recipe], command: Command | None) -> dict[str, tuple[Recipe, str, str]]:
    """Each variable with its recipe, file and value. Only one image and one service run."""
    chosen = command.recipe if command else None
    recipes = sorted(recipes, key=lambda one: (not one.compose, one != chosen, len(one.source)))
    services = [one for one in recipes if one.kind != "image" and (one.env or one.dockerfile)][:1]
    has_image = any(one.dockerfile for one in services)  # then it has the variables of its stage
    images = [one for one in recipes if one.kind == "image" and not has_image][:1]
    found = {}
    for recipe in (*images, *services):
        own = (recipe.declared or recipe).env
        for name, value in recipe.env.items():
            found[name] = recipe, recipe.source if name in own else recipe.dockerfile, expanded(value, {})
    if command is not None:
        found |= {name: (command.recipe, source, value) for name, (source, value) in command.exported.items()}
    return found


def _in_project(folder: Folder, recipe: Recipe, name: str, value: str, directory: str) -> str | None:
    """The value by rule 2; None if only the image has its path."""
    if not (match := _ABSOLUTE.fullmatch(value)):
        return value
    scheme, path = match.groups()
    is_below = recipe.workdir != "/" and f"{path}/".startswith(f"{recipe.workdir}/")
    is_file = re.search(r"\.[a-z]\w*$", path) and not re.search("UR[LI]|ROUTE|ENDPOINT", name)
    is_on_disk = is_file or _IN_FILE_SYSTEM.fullmatch(f"{name}={value}")
    places = [one for one in origins(recipe, path) if not one.startswith("..")]
    existing = [one for one in places if one in folder.files or (one in folder.folders and (is_below or is_on_disk))]
    if own := existing or (places if is_below else []):
        relative = posixpath.relpath(own[0] or ".", directory or ".") + "/" * path.endswith("/")
        return ("file:" if scheme.startswith("file") else scheme) + relative
    return None if is_on_disk else value


def _other_service(recipe: Recipe, name: str, value: str) -> str:
    """The one that the value names as a host, or "". In DB_USER=postgres, that is no host."""
    hosts = re.findall(r"://(?:[^/]*@)?([\w.-]+)", value) + re.findall(r"(?:^|,)([\w.-]+):\d+", value)
    hosts += [value] if re.search("(?i)host|server|addr", name) else []
    return next((one for one in hosts if one in (*recipe.other_services, "host.docker.internal")), "")


def _unreachable(source: str, name: str, value: str, host: str) -> Finding:
    """Without the variable the app would use its fallback, such as a database in a file."""
    flag = f"--secret {name}" if is_credential(name, value) else f"--env {name}=VALUE"
    text = f"{name} names the host {host}, which only Compose has: give its value here with `{flag}`"
    url = re.match(rf"http://{re.escape(host)}(?::(\d+))?", value) if "." not in host else None
    remedy = Remedy(container=Gain.LINKS, links=(f"{host}:{url[1] or 80}",)) if url else Remedy()
    return Finding(Kind.UNSETTLED, source, text, remedy, name)


def unset_secret(source: str, name: str) -> Finding:
    text = f"the variable {name} is not set: if the app needs it, add --secret {shlex.quote(name)}"
    return Finding(Kind.VARIABLE, source, text, subject=name)


def supplied_names(options: ProjectOptions) -> set[str]:
    return {*options.variables, *options.config.secrets, *options.access.secret_names}


def env_files_read(
    root: Path, left_out: Collection[str], code: Mapping[str, str], declared: Iterable[str] = ()
) -> list[Path]:
    """The existing env files that the version lacks, and that its modules or its start read.
    `code`: the text of each module. `declared`: the files that its start names."""
    text, above = "\n".join(code.values()), {one for name in code for one in parents(name)}
    names = list(map(joined, declared))
    for name in filter(ENV_FILE.fullmatch, left_out):
        folder, base = posixpath.split(name)
        is_named = re.search(rf"""(?m)^[^#\n]*["'/]{re.escape(base)}["']""", text)
        is_composed = base.startswith(".env.") and re.search(r"""["'/]\.env\.(\{|%s|["'])""", text)
        is_below = re.search(rf"""\b{re.escape(posixpath.basename(folder))}["'/][^\w\n]*\.env\b""", text)
        is_in_reach = folder in above or is_below or base != ".env"
        if is_in_reach and (is_named or is_composed or (base == ".env" and _LOADS_ENV.search(text))):
            names.append(name)
    ignore = IgnoreFile(root)
    paths = [root / name for name in names if ignore.sends(name) is None and not ENV_TEMPLATE.fullmatch(name)]
    if _LOADS_ENV.search(text) and not (root / ".env").exists() and not ignore.ignores(".env"):
        paths += _env_files_above(root)
    return sorted(filter(os.path.isfile, dict.fromkeys(paths)), key=lambda one: one.name != ".env")


def _env_files_above(root: Path) -> list[Path]:
    """The libraries search upwards. Beyond the repository, a file is not the project's."""
    folders = [root.resolve(), *root.resolve().parents]
    top = next((at for at, one in enumerate(folders) if (one / ".git").exists()), 0)
    return [Path(os.path.relpath(one / ".env")) for one in folders[1 : top + 1]]


def env_files_of_start(folder: Folder, recipes: Sequence[Recipe], command: Command | None, code: str) -> Iterator[str]:
    """Those that Compose, a start script or the server loads."""
    yield from (name for recipe in recipes for name in recipe.env_files)
    program = command.server.program if command else PYTHON
    loads_default = program == "flask" or (program == PYTHON and "Flask(" in code and _RUNS_APP.search(code))
    if command is not None:
        script = folder.text(command.step.source) if command.step.source in folder.files else ""
        sourced = re.findall(r"(?m)^[^#\n]*?(?:\bsource|(?<![^\s\"])\.|\bcat|\bgrep .*) +([\w./-]*\.env[\w.]*)", script)
        for path in filter(None, [command.server.value("env_file"), *sourced]):
            yield from origins(command.recipe, path)
    lists = (name for name in folder.files if re.search(r"requirements.*\.txt$|pyproject\.toml$|Pipfile$", name))
    if loads_default and any("dotenv" in folder.text(name) for name in lists):  # without it, Flask reads none
        directory = command.directory if command else ""
        yield from (joined(directory or "", name) for name in (".env", ".flaskenv"))


def unsettled_env_file(
    root: Path, read: Sequence[Path], options: ProjectOptions, of_compose: Collection[str]
) -> Finding | None:
    """The refusal of rule 3. A file that sets some of the same secrets stands for this one, as
    prod.env does for .env. Raises OSError."""
    given = {*options.config.secrets, *options.access.env_file}
    if options.env_file and options.env_file.is_file():
        given |= names_in(options.env_file)
    supplied = {*supplied_names(options), *given, *of_compose}
    names = {path: names_in(path) for path in read}
    supplied |= {"FLASK_APP", "FLASK_ENV", "FLASK_DEBUG", "FLASK_RUN_HOST", "FLASK_RUN_PORT"}  # for `flask run`
    lacking = [path for path in read if names[path] - supplied]
    if not lacking or any(its & given for its in names.values()):
        return None
    path = lacking[0]
    line = os.path.relpath(path, root)
    text = (
        f"the project reads {path}, which is never uploaded. To run without its variables, add the line "
        f"`{path.name if line.startswith('..') else line}` to {root / IGNORE}. To set them, give it once with `--env-file`:"
    )
    return Finding(Kind.UNSETTLED, "", text, subject=str(path), offers=(replace(options, env_file=path).offer(),))
