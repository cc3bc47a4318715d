"""Plans the build of a project's image. This needs no engine, and runs none of its code."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from blake3 import blake3
from packaging.utils import canonicalize_version

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.releases import numbers_of
from idunno.models.known.credentials import redacted
from idunno.planner.builds.build_inputs import BuildInputs, build_inputs, check_inputs, input_warnings
from idunno.planner.builds.builder import origin_of
from idunno.planner.builds.choosing import gpu_warnings, own_build
from idunno.planner.builds.context import BuildContext
from idunno.planner.builds.here_documents import HERE_DOCUMENT, without_here_documents
from idunno.planner.builds.own_build import OwnBuild
from idunno.planner.builds.selection import Selection
from idunno.planner.dockerfiles.writing import WrittenDockerfile, write_dockerfile
from idunno.planner.projects.commands import procfile_in
from idunno.planner.projects.folder import HIDDEN
from idunno.planner.projects.services import on_its_image
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.private_values import as_digested
from idunno.planner.starts.programs import installed_lists
from idunno.planner.starts.recipes import Dockerfile, Recipe, of_all_stages, of_dockerfile
from idunno.planner.starts.shell import lines_of

LARGE_BYTES: Final = 50_000_000
_COPIES_ALL: Final = re.compile(r"(?im)^(?:COPY|ADD) (?:--ch\S+ )*\./? .*")
_UNMET_PIN: Final = re.compile(r"No matching distribution found for [\w.-]+(?:\S*,)?[=~>]=(\w+(?:[.+]\w+)*)")
_SKIPPED_RELEASE: Final = re.compile(r"[:;] (\S+) Requires-Python (?:\S*, ?)?>= ?(3\.\d+)")
_NEEDS_REPOSITORY: Final = {
    ".git": r"(?i)not a git repo|setuptools.scm was unable|InvalidGitRepository|\s\.git\b",
    ".dvc": r"(?i)not inside of a DVC repo",
}

type WhyPrivate = Callable[[str, Path], str]
"""Takes a file's name and path, and returns why this deploy must leave it out, or ""."""


@dataclass(frozen=True, slots=True)
class Build:
    """All that the engine gets."""

    project: OwnBuild
    text: str  # of the Dockerfile
    context: BuildContext
    warnings: list[str]  # for the deployer only
    written: WrittenDockerfile | None = field(repr=False)  # None: the Dockerfile is the project's own
    inputs: BuildInputs
    runs_release: bool = False

    @property
    def procfile(self) -> Recipe | None:
        if self.written is not None:
            return self.written.serving.procfile
        return procfile_in(self.project.folder, [self.project.directory])

    @property
    def recipe(self) -> Recipe:
        """What the Dockerfile says, without what its base adds."""
        service = self.inputs.applied_to(Recipe("", "service"))
        return of_dockerfile(self.project.dockerfile or "Dockerfile", self.text, service)

    def notes(self) -> Iterator[str]:
        project = self.project
        if self.written is not None:
            yield from self.written.notes
        else:
            service = f", {origin_of(project.service)}" if project.service else ""
            yield f"the image is built by {project.folder.root / project.dockerfile} from {self.context.root}/{service}"
            if self.runs_release and self.procfile and self.procfile.release:
                yield f"it starts with `{redacted(self.procfile.release)}`, as {self.procfile.source} says, then its server"
            if large := self._resent_with_code():
                yield f"`COPY .` makes every change of code send {large} again: see `idunno docs containers`"
        for name in self.context.emptied:
            yield f"the Dockerfile names {name}, and gets an empty file in its place"

    def _resent_with_code(self) -> str:
        """What is large, and in or after the layer of the whole project; "" if nothing is."""
        _, *after = _COPIES_ALL.split("\n".join(lines_of(self.text)), maxsplit=1)
        if not after:
            return ""
        if any(map(installed_lists, of_all_stages("", f"FROM scratch{after[0]}").build_steps)):
            return "its packages"
        return some_of([name for name, size in self.context.sizes().items() if size >= LARGE_BYTES])

    def missed_in(self, failure: str) -> Iterator[str]:
        """Warnings on what the build has lacked, if that may have failed it."""
        rest = [line for line in lines_of(without_here_documents(self.text)) if '["/bin/sh"' not in line]
        if any(map(HERE_DOCUMENT.search, rest)):
            yield "the Dockerfile has a here-document that needs Docker's BuildKit, or a newer Podman than 4.3"
        if path := self.project.outer_dockerfile():
            yield f"the Dockerfile names files of a folder above: to build from there, deploy the path {path}"
        for name, sign in _NEEDS_REPOSITORY.items():
            if self.context.left_out.get(f"{name}/") == HIDDEN and re.search(sign, failure):
                yield f"{name}/ is left out: if the build needs it, add `!{name}/` to {IGNORE}"

    def python_asked_in(self, failure: str) -> str:
        """The newer Python that pip says a pin needs, if `--python` can choose it; else ""."""
        if not (pin := _UNMET_PIN.search(failure)):
            return ""
        release = canonicalize_version(pin[1])
        # pip lists the releases of all packages without their names, so several may match.
        pythons = [python for one, python in _SKIPPED_RELEASE.findall(failure) if canonicalize_version(one) == release]
        newest = max(pythons, key=numbers_of, default="")
        return newest if self.has_python_below(newest) else ""

    def has_python_below(self, python: str) -> bool:
        """False for the project's own Dockerfile, which `--python` does not change."""
        return self.written is not None and numbers_of(self.written.parts.python) < numbers_of(python)

    def masked(self, output: str) -> str:
        """The engine's output without private build arguments or an index's credentials."""
        for secret in self.written.hidden if self.written else ():
            output = output.replace(secret, "***")
        return self.inputs.masked(output)

    @property
    def service(self) -> Recipe:
        """What declares how its container runs; an empty one if nothing does."""
        return self.written.serving.recipe if self.written else self.project.service or Recipe("", "service")

    def digest(self, *, as_released: bool = False) -> str:
        """The same for the same sources, whatever their bases are now. It is public, so it lacks
        Compose's private arguments, unless it is `as_released` in 0.6.0. Raises OSError."""
        entrypoint, command = as_digested(self.project.service or Recipe("", "service"))
        hidden = {} if as_released else dict.fromkeys(self.inputs.of_compose)
        choices = self.inputs.target, {**self.inputs.arguments, **hidden}, entrypoint, command
        text = self.written.portable_text if self.written else self.text
        settings = [*self.service.run_settings.items()]  # the context may lack their file, and the Procfile
        if self.runs_release and self.procfile:
            settings.append((self.procfile.release, " ".join(self.procfile.command)))
        return blake3(ascii((text, choices, self.context.digest(), *settings)).encode()).hexdigest(16)

    def bases(self) -> list[str]:
        """The images of registries that its stages begin with, or copy from."""
        dockerfile = Dockerfile("", self.text, self.inputs.arguments)
        sources = dict.fromkeys(name for stage in dockerfile.needed_for(self.inputs.target) for name in stage.sources)
        images = [name for name in sources if dockerfile.stage(name) is None]
        return [name for name in images if name != "scratch" and not name.startswith("localhost/")]

    def prepare(self, scratch: Path) -> list[str]:
        """Fill a private folder, and return the arguments of `build`. Raises OSError."""
        dockerfile, context = scratch / "Dockerfile", scratch / "context"
        dockerfile.write_bytes(without_here_documents(self.text).encode())
        self.context.copy_to(context)
        words = ["--file", str(dockerfile), *self.inputs.flags(self.text)]
        if self.written is not None:
            for number, (name, value) in enumerate(self.written.secrets.items()):
                secret = scratch / f"secret-{number}"
                secret.write_bytes(value)
                words.append(f"--secret=id={name},src={secret}")
        return [*words, str(context)]


def plan_build(path: Path, options: ProjectOptions, why_private: WhyPrivate) -> Build:
    """`path`: a folder, or a Dockerfile. Raises InvalidArgument, OSError."""
    project = own_build(path, options)
    if project.dockerfile:
        how = f"change that file, or name it in {IGNORE} to have idunno write one"
        refuse_writing_options(options, f"a project with its own {project.dockerfile}", how)
    else:
        refuse_build_inputs(options, "a project without a Dockerfile of its own")
        if options.arguments:
            raise InvalidArgument(
                "a project without a Dockerfile has no entry point for the arguments after `--`: give its whole "
                "command line with `--command`"
            )
    text = project.folder.text(project.dockerfile) if project.dockerfile else ""
    inputs = build_inputs(project.service, options)
    dockerfile = Dockerfile(project.dockerfile, text, inputs.arguments)
    check_inputs(inputs, dockerfile)
    if project.service is not None and (options.target or options.build_args):
        project = replace(project, service=on_its_image(project.folder, inputs.applied_to(project.service)))
    selection = Selection(project.folder, project.directory, project.dockerfile, text)
    context = selection.context
    for name in context.files():
        if why := why_private(name, context.root / name):
            context.withhold(name, why)
    selection.empty_named_env_files()
    written = None if project.dockerfile else write_dockerfile(path, options, context.sizes())
    warnings = [*selection.warnings(), *input_warnings(inputs, dockerfile, options), *gpu_warnings(project, options)]
    return Build(project, written.text if written else text, context, warnings, written, inputs, bool(options.release))


def refuse_build_inputs(options: ProjectOptions, what: str) -> None:
    """Raises InvalidArgument for an option of the project's own Dockerfile."""
    if options.target or options.build_args:
        raise InvalidArgument(f"{'--target' if options.target else '--build-arg'} does not apply to {what}: omit it")


def refuse_writing_options(options: ProjectOptions, what: str, how: str) -> None:
    """Raises InvalidArgument for an option of the Dockerfile that idunno writes."""
    if options.web:
        raise InvalidArgument(f"--web does not apply to {what}: omit it, or start another app with `--command`")
    for flag, *_ in options.flags():
        if flag in ("--python", "--apt", "--requirements", "--group", "--extra"):
            raise InvalidArgument(f"{flag} does not apply to {what}: {how}")
