"""The instructions that install an image's Python packages."""

from __future__ import annotations

import hashlib
import posixpath
import re
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import without_login
from idunno.models.requirements import WHEELS
from idunno.models.requirements.lines import name_of
from idunno.planner.dockerfiles import libraries, syntax, tools
from idunno.planner.dockerfiles.index_access import INDEX, IndexAccess, credentials_in
from idunno.planner.dockerfiles.listing import Listing
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.dockerfiles.syntax import SECRETS, in_app
from idunno.planner.dockerfiles.torch_index import torch_setup
from idunno.planner.projects.folder import joined

INLINE_MAX: Final = 30
"""Of the packages on a command line. More go into a file."""
READ_INDEX: Final = f"if [ -f {SECRETS}/{INDEX} ]; then . {SECRETS}/{INDEX}; fi"
VENV: Final = "/opt/venv"
TOOLS: Final = "/opt/tools"
"""An installer has an environment of its own, because its dependencies are not the project's."""
_SECRET_IN_URL: Final = re.compile(r"[^-].*://[^/]*/.*[?$]")
"""pip records a package's URL without its login, but with a token in its path or query."""
_NO_COMPILER: Final = r"\b(gcc|cc|compilers?)\b|[gc]\+\+|CMAKE_C"


@dataclass(slots=True)
class Installation:
    """The instructions before and after the code, and the lists that they get as secrets."""

    before: list[str] = field(default_factory=list)
    after: list[str] = field(default_factory=list)
    inputs: list[str] = field(default_factory=list)
    """The files and folders that are copied before the code."""
    lists: dict[str, bytes] = field(default_factory=dict)
    withheld: list[str] = field(default_factory=list)
    """The project's files that have credentials."""
    in_fingerprint: tuple[str, str] = ("", "")
    """The command of pip, and what stands for it where builds are compared."""


def installation(
    project: Project, serving: Serving, listing: Listing, access: IndexAccess, *, may_lack_compiler: bool
) -> Installation:
    """Raises InvalidArgument."""
    done = Installation(withheld=[name for name, text in listing.texts.items() if any(credentials_in(text))])
    if done.withheld and listing.tool:
        raise InvalidArgument(
            f"{done.withheld[0]} has a URL with credentials, which would be in the image: move them to ~/.netrc"
        )
    runners = [tool for tool, verb in pairwise(serving.words) if tool in tools.FILES and verb == "run"]
    needed = sorted({listing.tool, *runners} - {""})
    setup = torch_setup(project, listing, without_login())
    if needed:
        done.before.append(_environment(needed))
        packages = shlex.join([*needed, *(tools.BESIDE[tool] for tool in needed if tool in tools.BESIDE)])
        setup += [f"python -m venv {VENV}", f"python -m venv {TOOLS}", f"{TOOLS}/bin/pip install {packages}"]
    commands = _by_tool(listing, done) if listing.tool else _by_pip(project, listing, done)
    if listing.added and listing.is_closed:
        commands += ["pip list --format=freeze >/tmp/pins", f"pip install -c /tmp/pins {shlex.join(listing.added)}"]
    if any(credentials_in(" ".join(commands))):
        raise InvalidArgument("a package's URL has credentials, which would be in the image: move them to ~/.netrc")
    leftovers = ["/tmp/*", "/root/.cache"] if needed else []
    if needed and not runners:
        leftovers.append(TOOLS)
    if commands and may_lack_compiler:
        done.before.append("# If the install fails for lack of a compiler, it is repeated with one.")
        commands = _with_compiler(commands)
        leftovers = leftovers or ["/tmp/*"]
    if any(map(_SECRET_IN_URL.match, listing.pip.lines)):
        leftovers.append(f"{VENV if needed else '/usr/local'}/lib/python3*/*-packages/*/direct_url.json")
    if leftovers:
        commands.append(f"rm -rf {' '.join(leftovers)}")
    if commands:
        done.before.append(run_with_index([*setup, *commands], [*access.secrets, *done.lists]))
    if listing.spacy_models:
        downloads = [f"python -m spacy download {name}" for name in listing.spacy_models]
        done.before.append(run_with_index(downloads, list(access.secrets)))
    if listing.pip.own:
        done.after.append(run_with_index(_own_packages(project, listing), list(access.secrets)))
    return done


def run_with_index(commands: Sequence[str], secrets: Sequence[str]) -> str:
    """The Dockerfile also builds without the secret, for a user who keeps it."""
    if INDEX in secrets:
        commands = [READ_INDEX, *commands]
    return syntax.run(commands, secrets)


def _environment(needed: Sequence[str]) -> str:
    variables = {"VIRTUAL_ENV": VENV}
    if "uv" in needed:
        variables |= {"UV_PROJECT_ENVIRONMENT": VENV, "UV_PYTHON": f"{VENV}/bin/python"}
    for tool in needed:
        variables |= tools.AT_RUN_TIME.get(tool, {})
    return f"{syntax.env(variables)} PATH={VENV}/bin:$PATH:{TOOLS}/bin"


def _by_tool(listing: Listing, done: Installation) -> list[str]:
    done.before += syntax.copy(listing.copied)
    done.inputs += listing.copied
    command = shlex.join([listing.tool, *listing.arguments])
    directory = posixpath.dirname(listing.copied[0])
    return [f"cd {shlex.quote(in_app(directory))}", command] if directory else [command]


def _by_pip(project: Project, listing: Listing, done: Installation) -> list[str]:
    pip, copied = listing.pip, list(listing.pip.archives)
    if pip.files and not (pip.is_rewritten or done.withheld):
        names = list(map(project.name_of, pip.files))
        copied += names
        words = ["-r", names[0]] if pip.lines else []
    else:
        lines = list(dict.fromkeys(pip.lines))
        is_plain = not (done.withheld or any(line.startswith("-") or " -" in line or "$" in line for line in lines))
        words = lines if is_plain and len(lines) <= INLINE_MAX else ["-r", _as_secret(lines, done)]
        words += ["-c", _as_secret(pip.constraints, done)] if pip.constraints and lines else []
    if not listing.is_closed:
        words += [line for line in listing.added if line not in map(name_of, listing.saved)]
    if listing.saved:
        words += _as_wheels(listing.saved)
        how = "if that cannot be installed, choose another `--python`, or pin another release"
        project.notes.append(f"it gets {', '.join(listing.saved)}, which saved its model files; {how}")
    if not words:
        return []
    done.before += syntax.copy(copied)
    done.inputs += copied
    command = shlex.join(["pip", "install", *(["--find-links", WHEELS] if WHEELS in copied else []), *words])
    if preferred := ", ".join(listing.preferred):
        project.notes.append(f"for its older packages or code, it gets {preferred} if that resolves: a pin makes sure")
    limited = _with_limits(command, listing.preferred, listing.needed)
    done.in_fingerprint = limited, _with_limits(command, listing.in_fingerprint)
    return [limited]


def _with_limits(command: str, *choices: Sequence[str]) -> str:
    """A command that tries each choice of limits in turn, and last none."""
    attempts = dict.fromkeys(f"{command} {shlex.join(_as_wheels(limits))}" for limits in choices if limits)
    return f"{{ {' || '.join(attempts)} || {command}; }}" if attempts else command


def _as_wheels(lines: Sequence[str]) -> list[str]:
    """pip's arguments. An old release would compile for minutes, and then mostly fail."""
    names = dict.fromkeys(map(name_of, lines))
    return [f"--only-binary={','.join(names)}", *lines]


def _as_secret(lines: Sequence[str], done: Installation) -> str:
    """Returns its path. That names its content, which a builder's cache does not look at."""
    text = "".join(f"{line}\n" for line in lines)
    credentials = list(credentials_in(text))
    public = re.sub(r"://\S*", lambda url: _without(credentials, url[0]), text)
    name = f"packages-{hashlib.sha256(public.encode()).hexdigest()[:12]}"
    done.lists[name] = text.encode()
    return f"{SECRETS}/{name}"


def _without(words: Iterable[str], text: str) -> str:
    for word in words:
        text = text.replace(word, "")
    return text


def _with_compiler(commands: Sequence[str]) -> list[str]:
    """Only the installer finds out whether a package needs a compiler, which takes 300 MB."""
    update, install, clean = syntax.apt_install([libraries.COMPILER])
    return [
        f"packages() {{ {' && '.join(commands)}; }}",
        "{ packages 2>&1 || touch /tmp/failed; } | tee /tmp/log",
        f"if [ -f /tmp/failed ]; then grep -qE '{_NO_COMPILER}' /tmp/log && {update}",
        f"  {install}",
        f"  {clean} && packages; fi",
    ]


def _own_packages(project: Project, listing: Listing) -> list[str]:
    """Editable, so that this layer is small. No .git is there to tell a version."""
    words = [word for name in listing.pip.own for word in ("-e", in_app(name))]
    files = [joined(name, base) for name in listing.pip.own for base in ("pyproject.toml", "setup.py")]
    text = "".join(project.folder.text(name) for name in files if name in project.folder.files)
    variables = "PYTHONDONTWRITEBYTECODE=1"
    if "scm" in text or "hatch-vcs" in text:
        variables += " SETUPTOOLS_SCM_PRETEND_VERSION=0 PDM_BUILD_SCM_VERSION=0"
    return [f"{variables} pip install {'--no-deps ' if listing.is_closed else ''}{shlex.join(words)}"]
