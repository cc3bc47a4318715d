"""Builds, pulls or reads the image of a plan."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.tasks import in_thread
from idunno.base.text import document_text, one_line
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import PODMAN, SILENCE_S, BuiltImages, Engine, find_engine
from idunno.client.containers.podman_dockerfile import for_podman
from idunno.client.containers.podman_store import read_store
from idunno.client.containers.progress import Progress
from idunno.client.containers.saving import save_new
from idunno.client.containers.scratch import remove_abandoned
from idunno.models.findings import Finding, Kind, Remedy, with_findings
from idunno.models.images.archive import read_archive
from idunno.models.images.config import check_size, slow_transfer_s
from idunno.models.images.image import KnownLayers, SavedImage
from idunno.models.kinds import size_text
from idunno.planner.builds.build import Build
from idunno.planner.builds.plans import ContainerPlan
from idunno.planner.runs.options import ProjectOptions


class MadeImage(NamedTuple):
    """An image that is ready for its upload."""

    image: SavedImage
    fingerprint: str  # as in Container


@dataclass(frozen=True, slots=True)
class ImageMaker:
    """Makes one image. Its methods raise InvalidArgument, Unavailable, OSError."""

    architecture: str  # that of most workers
    scratch: Path  # a private folder, which lasts until the layers are stored
    progress: Progress
    deadline: Callable[[float], Deadline]  # it takes the default
    check_architecture: Callable[[str], Awaitable[None]]  # it raises if no worker runs such an image
    known: KnownLayers = field(default_factory=dict)

    async def make(self, plan: ContainerPlan, kept: AsyncExitStack) -> MadeImage:
        """A built image keeps a tag of its own as long as `kept`, so no other deploy removes it."""
        if plan.archive is not None:
            with self.progress.phase(f"checking {plan.archive}"):
                image = await in_thread(read_archive, plan.archive, self.architecture, self.known)
            made = MadeImage(image, archive_fingerprint(plan, image))
        else:
            made = await self._with_engine(await find_engine(), plan, kept)
        await self.check_architecture(linux_architecture(f"{made.image.os}/{made.image.architecture}"))
        return made

    @property
    def _platform(self) -> str:
        return f"linux/{self.architecture}"

    async def _with_engine(self, engine: Engine, plan: ContainerPlan, kept: AsyncExitStack) -> MadeImage:
        killed = await in_thread(remove_abandoned)
        kept.push_async_callback(engine.forget, killed)  # last, since their cached steps may serve this build
        if plan.build is None:
            return await self._pulled(engine, plan.reference)
        project = f"{plan.options.model}.{plan.build.context.root.resolve().name}"
        built = await kept.enter_async_context(engine.building(project, self.scratch.name))
        if plan.options.rebuild:
            await self._renew_bases(engine, plan.build)
        return await self._built(engine, plan.build, built, plan.options)

    async def _renew_bases(self, engine: Engine, build: Build) -> None:
        """The engine's own `--pull` would fail for a base that no registry has."""
        for base in build.bases():
            try:
                with self.progress.phase(build.masked(f"pulling {base} with {engine.name}"), build.masked) as on_line:
                    await engine.pull(base, self._platform, self.deadline(SILENCE_S), on_line)
            except InvalidArgument:  # if there is no local one either, the build says why
                text = f"{base} could not be pulled, so the build uses the local one, which may lack security fixes"
                self.progress.inform(build.masked(f"warning: {text}"))

    async def _built(self, engine: Engine, build: Build, built: BuiltImages, options: ProjectOptions) -> MadeImage:
        what = f"building the image with {engine.name}"
        if engine.platform != self._platform:
            what += f", for the workers' {self._platform}, which it emulates slowly"
        with (
            self.progress.phase(what, build.masked) as on_line,
            tempfile.TemporaryDirectory(dir=self.scratch) as inputs,
        ):
            fingerprint = await in_thread(build.digest)
            arguments = await in_thread(build.prepare, Path(inputs))
            if options.rebuild:
                arguments.insert(0, "--no-cache")
            if engine.name == PODMAN:
                await in_thread(_adapt_to_podman, Path(inputs, "Dockerfile"), build)
            try:
                await engine.build(built, arguments, self._platform, self.deadline(SILENCE_S), on_line)
            except IdunnoError as error:
                _explain(error, build, inputs)
                raise
        return MadeImage(await self._read(engine, built.tag), fingerprint)

    async def _pulled(self, engine: Engine, reference: str) -> MadeImage:
        """As under `podman run`, an image on this machine wins. A pull would take away its tag."""
        if (local := await engine.image(reference)) is not None:
            text = f"using {engine.name}'s local image {reference} ({local.id[:12]})"
            if "@" not in reference and not reference.startswith("localhost/"):
                text += f"; if its tag has moved in a registry, run `{engine.name} pull {reference}` first"
            self.progress.inform(text)
        else:
            with self.progress.phase(f"pulling {reference} with {engine.name}") as on_line:
                await engine.pull(reference, self._platform, self.deadline(SILENCE_S), on_line)
            if (local := await engine.image(reference)) is None:
                raise InvalidArgument(f"{engine.name} has no image {reference} after the pull: give its whole name")
        # Only the image itself shows the platforms. Docker's containerd store may report its own.
        image = await self._read(engine, local.reference)
        if image.architecture != self.architecture:
            pull = f"`{engine.name} pull --platform {self._platform} {reference}`"
            self.progress.inform(f"for the workers' variant, run {pull}")
        return MadeImage(image, local.id)

    async def _read(self, engine: Engine, reference: str) -> SavedImage:
        if engine.store and (local := await engine.image(reference)):
            folders = await engine.layer_folders(reference)
            if image := await in_thread(read_store, Path(engine.store), local.id, folders, self.known):
                return image
        return await self._saved(engine, reference)

    async def _saved(self, engine: Engine, reference: str) -> SavedImage:
        archive, size = self.scratch / "image.tar", await engine.size(reference)
        check_size(size)
        needed = size - sum(layer.size for layer in self.known.values())
        if (free := (await in_thread(shutil.disk_usage, self.scratch)).free) < needed:
            raise InvalidArgument(
                f"exporting the image needs {size_text(needed)} in {self.scratch.parent}, which has {size_text(free)} "
                "free: free some disk space, or set TMPDIR to a larger disk"
            )
        with self.progress.phase("exporting the image"):
            await save_new(engine, reference, archive, self.known, self.deadline(SILENCE_S + slow_transfer_s(size)))
            image = await in_thread(read_archive, archive, self.architecture, self.known)
        return replace(image, export=archive)


def archive_fingerprint(plan: ContainerPlan, image: SavedImage) -> str:
    """An exported version is still made of the same sources."""
    old = plan.exported.container if plan.exported else None
    return old.fingerprint if old is not None and old.image == image.id else image.id


def linux_architecture(platform: str) -> str:
    """Raises InvalidArgument for another system."""
    system, _, architecture = platform.partition("/")
    if system != "linux" or not architecture:
        shown = one_line(platform, characters_max=40)
        raise InvalidArgument(f"the image is for {shown}, but workers run Linux: use an image for Linux")
    return architecture


def _adapt_to_podman(dockerfile: Path, build: Build) -> None:
    text = for_podman(document_text(dockerfile.read_bytes()), build.inputs.arguments, build.context)
    dockerfile.write_bytes(text.encode())


def _explain(error: IdunnoError, build: Build, inputs: str) -> None:
    """Name the user's paths in the error, and add what the build lacked."""
    text = build.masked(str(error)).replace(str(Path(inputs, "context")), str(build.context.root))
    if build.written is not None:
        text += "; `--dry-run` prints the Dockerfile, `--apt` adds a system package, and `--python` chooses the Python"
    warnings = [*build.project.warnings, *build.warnings, *build.missed_in(text)]
    lines = [text, *(f"warning: {line}" for line in warnings)]
    if python := build.python_asked_in(text):
        finding = Finding(Kind.OTHER, "", f"a pinned package needs Python {python}", Remedy(python=python))
        with_findings(error, finding)
        lines.append(str(finding))
    error.args = ("\n".join(lines),)
