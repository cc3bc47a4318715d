"""Chooses the files of a build context: those of the owner's own build, without private ones."""

from __future__ import annotations

import os
import posixpath
import re
import stat
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.base.text import some_of
from idunno.models.kinds.files import LFS_POINTER
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.models.known.credential_files import (
    ENV_FILE,
    ENV_TEMPLATE,
    TOOL_SETTINGS,
    has_password,
    is_credential_file,
    is_credential_store,
)
from idunno.models.known.credentials import is_credential
from idunno.planner.builds.context import BuildContext
from idunno.planner.builds.dockerignore import DockerIgnore
from idunno.planner.projects.folder import HIDDEN, SCANNED_MAX, Folder, is_installed, joined
from idunno.planner.projects.private_files import CREDENTIALS, IGNORED_DATA, ignored_tables
from idunno.planner.starts.recipes import of_all_stages
from idunno.planner.starts.shell import lines_of

IGNORE_FILES: Final = (".containerignore", ".dockerignore")
_NO_VALUE: Final = re.compile(r"""[^=]*[=:]\s*["']?(\$\{\w+\}|true|false)["']?""")
_PACKAGE_SCOPE: Final = re.compile(r"""(^|[\s"'/])@""")
_REMOTES: Final = re.compile(r"(.*/)?\.(git/(modules/.*/)?config|dvc/config(\.local)?)")
_LOGIN: Final = re.compile(r"(?im)https?://[^\s/]+@|^\s*(extraheader|\w*(secret|password|token|key|_string)\w*)\s*=")
_READ_UNNAMED: Final = re.compile(r"alembic\.ini|(application|appsettings|database)([.-]\w+)?\.(ya?ml|json)")
"""Frameworks open these by themselves."""
_OF_THIS_MACHINE: Final = re.compile(
    r"\.(git|hg|svn|dvc|idea|vscode|cursor|claude|tox|nox|direnv|idunno|DS_Store|ipynb_checkpoints)"
    r"|\.(mypy|pytest|ruff)_cache|__pycache__|__MACOSX"
)
"""These change while the project does not, and some hold the tokens of remotes."""
_CODE_OR_PACKAGES: Final = re.compile(r"(\.py|pyproject\.toml|package\.json|(requirements|constraints).*\.txt)$")
_SOURCE_SUFFIXES: Final = (".py", ".r", ".js", ".mjs", ".ts", ".go", ".rs", ".rb", ".jl", ".java", ".php", ".sh")


class Selection:
    """The context in `directory` of a project. `dockerfile` and its `text` are empty if the
    project has none. Raises InvalidArgument, OSError."""

    def __init__(self, folder: Folder, directory: str, dockerfile: str, text: str) -> None:
        self._folder, self._directory = folder, directory
        self.context = BuildContext(folder.root / directory)
        self._own_ignore = IgnoreFile(self.context.root)
        self._instructions = "\n".join(lines_of(text))
        self._copied = _copied_names(text)
        candidates = [dockerfile + name for name in IGNORE_FILES if dockerfile]
        candidates += [joined(directory, name) for name in IGNORE_FILES]
        self._ignore_name = next((name for name in candidates if (folder.root / name).is_file()), "")
        self._docker_ignore = DockerIgnore(folder.text(self._ignore_name) if self._ignore_name else "")
        self._scanned = 0
        self._scan("", "")
        self._withhold_link_targets()
        self._withhold_logins()
        self._withhold_ignored_tables()
        self._exposed = self._withhold_passwords()

    def empty_named_env_files(self) -> None:
        """`COPY .env .` or `source .env` must not fail: the variables come from `--env-file`."""
        patterns = {one for one in self._copied | _words(self._instructions) if ".env" in one}
        for name, why in self.context.left_out.items():
            is_env_file = why == "--env-file" or (why == CREDENTIALS and ENV_FILE.fullmatch(name))
            has_folder = "/" not in name or posixpath.dirname(name) in self.context.entries
            is_named = name in self._copied or any(fnmatchcase(name, pattern) for pattern in patterns)
            if is_env_file and has_folder and is_named:
                self.context.emptied.append(name)

    def warnings(self) -> Iterator[str]:
        """On what the image lacks, or should not have."""
        context = self.context
        withheld = [name for name, why in context.left_out.items() if why in (CREDENTIALS, IGNORED_DATA, "unreadable")]
        withheld = [name for name in withheld if not ENV_FILE.fullmatch(name)]
        for name in self._named(withheld):
            why = context.left_out[name]
            how = "check its permissions" if why == "unreadable" else f"`!{name}` in {IGNORE} puts it into the image"
            yield f"the project uses {name}, which is left out ({why}): {how}"
        if exposed := [name for name in self._exposed if name in context.entries]:
            yield f"the build gets {some_of(exposed)}, which may hold credentials: use `--secret`"
        if links := context.outward_links():
            yield f"the image lacks the targets of the symbolic links {some_of(links)}: copy them into the project"
        small = [name for name in context.files() if 100 < context.entries[name].st_size < 200]
        if pointers := [name for name in small if (context.root / name).read_bytes().startswith(LFS_POINTER)]:
            yield f"the build gets only Git LFS pointers for {some_of(pointers)}: run `git lfs pull`"

    def _withhold_ignored_tables(self) -> None:
        """A Dockerfile that copies one by its name asks for it."""
        for name in ignored_tables(self.context.root, self.context.files()):
            if name not in self._copied and not self._is_wanted(name):
                self.context.withhold(name, IGNORED_DATA)

    def _scan(self, directory: str, inherited: str) -> None:
        """`inherited`: why the folder is left out, except for the files that IGNORE asks for."""
        for base in sorted(os.listdir(self.context.root / directory)):
            stop_if_cancelled()
            self._scanned += 1
            if self._scanned > SCANNED_MAX:
                raise InvalidArgument(
                    f"{self.context.root} has more than {SCANNED_MAX:,} files: name its data folders in .dockerignore"
                )
            name = joined(directory, base)
            if name not in (*IGNORE_FILES, IGNORE):  # they are applied here, and not again by the engine
                self._add(name, inherited)

    def _add(self, name: str, inherited: str) -> None:
        context = self.context
        status = (context.root / name).lstat()
        is_folder = stat.S_ISDIR(status.st_mode)
        shown = f"{name}/" if is_folder else name
        is_excluded = self._docker_ignore.excludes(name)
        if is_excluded and not (is_folder and self._docker_ignore.may_include_below(name)):
            context.left_out[shown] = self._ignore_name
            return
        if not _is_readable(context.root / name, status):
            context.left_out[shown] = "unreadable"
            return
        why = IGNORE if self._is_ignored(shown) else inherited or self._why_not(name, status)
        if why and not self._is_wanted(shown):
            context.left_out[shown] = why
            return
        context.entries[name] = status
        if is_folder:
            self._scan(name, why)
            if is_excluded and next(reversed(context.entries)) == name:  # no exception has matched
                del context.entries[name]

    def _is_ignored(self, name: str) -> bool:
        return self._own_ignore.ignores(name) or self._folder.ignore.ignores(self._in_project(name))

    def _is_wanted(self, name: str) -> bool:
        return bool(self._own_ignore.sends(name) or self._folder.ignore.sends(self._in_project(name)))

    def _in_project(self, name: str) -> str:
        return posixpath.join(self._directory, name)

    def _why_not(self, name: str, status: os.stat_result) -> str:
        base, is_named = posixpath.basename(name), name in self._copied
        if _OF_THIS_MACHINE.fullmatch(base):
            is_copied = any(f"{one}/".startswith(f"{name}/") for one in self._copied)
            return "" if is_copied or self._docker_ignore.asks_for(name) else HIDDEN
        # A Dockerfile may rely on node_modules, but a Python environment works only where it is.
        if stat.S_ISDIR(status.st_mode) and base != "node_modules" and is_installed(self.context.root / name):
            return "" if is_named else "installed packages"
        return CREDENTIALS if self._is_credential(name, status) else ""

    def _is_credential(self, name: str, status: os.stat_result) -> bool:
        base = posixpath.basename(name)
        if ENV_TEMPLATE.fullmatch(base) and not base.endswith(".env"):  # the sandbox withholds sample.env too
            return False
        if is_credential_store(name):
            return True
        if not stat.S_ISREG(status.st_mode):
            return False
        if base in TOOL_SETTINGS:
            lines = lines_of(self._folder.text(self._in_project(name)))
            return any(map(_sets_credential, lines))
        return is_credential_file(self._in_project(name), self._folder.text)

    def _withhold_link_targets(self) -> None:
        """If .env is a link to config/live, then that file has the credentials."""
        context, root = self.context, self.context.root.resolve()
        links = [name for name in context.left_out if os.path.islink(root / name)]
        secret_links = [name for name in links if self._is_credential(name, (root / name).lstat())]
        targets = [Path(os.path.realpath(root / name)) for name in secret_links]
        for name in context.files() if targets else ():
            if root / name in targets and not self._is_wanted(name) and not ENV_TEMPLATE.fullmatch(Path(name).name):
                context.withhold(name, CREDENTIALS)

    def _withhold_logins(self) -> None:
        """A build that asks for .git/ wants its history, and not the token of a CI service."""
        for name in filter(_REMOTES.fullmatch, self.context.files()):
            path = self._in_project(name)
            is_asked_for = self._own_ignore.names(name) or self._folder.ignore.names(path)
            if not is_asked_for and _LOGIN.search(self._folder.text(path)):
                self.context.withhold(name, CREDENTIALS)

    def _withhold_passwords(self) -> list[str]:
        """Leave out the files with a password in a URL, and return those that must stay."""
        found = [name for name in self.context.files() if has_password(self._in_project(name), self._folder.text)]
        found = [name for name in found if not self._is_wanted(name)]
        named = set(self._named(found))
        for name in found:
            if name not in named and not _CODE_OR_PACKAGES.search(name):
                self.context.withhold(name, CREDENTIALS)
        return [name for name in found if name in self.context.entries]

    def _named(self, names: list[str]) -> list[str]:
        """Those that the Dockerfile or the code mentions, or that a tool opens by itself."""
        bases = {name: posixpath.basename(name.rstrip("/")) for name in names if not _REMOTES.fullmatch(name)}
        unseen = {base for base in bases.values() if base not in TOOL_SETTINGS and not _READ_UNNAMED.fullmatch(base)}
        unseen -= _words(self._instructions)
        for source in self.context.files():
            if unseen and source.lower().endswith(_SOURCE_SUFFIXES):
                unseen -= _words(self._folder.text(self._in_project(source)))
        return [name for name, base in bases.items() if base not in unseen]


def _sets_credential(line: str) -> bool:
    """`line`: of a tool's settings."""
    return not _NO_VALUE.fullmatch(line) and is_credential(line.partition("=")[0], _PACKAGE_SCOPE.sub(r"\1", line))


def _words(text: str) -> set[str]:
    return set(re.findall(r"[\w.-]+", text))


def _copied_names(dockerfile: str) -> set[str]:
    """The paths that a Dockerfile copies or mounts from its context."""
    copied = [origin for origin, _ in of_all_stages("", dockerfile).copies]
    mounted = re.findall(r"--mount=\S*?\b(?:source|src)=([^,\s]+)", dockerfile)
    return {joined(name.lstrip("/")) for name in (*copied, *mounted)}


def _is_readable(path: Path, status: os.stat_result) -> bool:
    if stat.S_ISDIR(status.st_mode):
        return os.access(path, os.R_OK | os.X_OK)
    return stat.S_ISLNK(status.st_mode) or (stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK))
