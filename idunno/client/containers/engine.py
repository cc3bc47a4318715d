"""The user's own Podman or Docker, with its images, build cache and credentials."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.base.installing.system import own_distribution
from idunno.base.text import one_line
from idunno.client.connection.base import Deadline
from idunno.client.containers.processes import Outcome, run_command

PODMAN: Final = "podman"
DOCKER: Final = "docker"
ENGINE_VARIABLE: Final = "IDUNNO_ENGINE"
CACHE_REPOSITORY: Final = "localhost/idunno-cache"
_BUILDING: Final = f"{CACHE_REPOSITORY}:building-"
QUERY_S: Final = 60.0
"""For a command that moves no layers. It may wait for the lock of another build."""
SILENCE_S: Final = 3600.0
"""How long a build, pull or export may print nothing. A compiler under pip is silent."""
_ANSWER: Final = "answer="
"""Marks the result of a query among the engine's warnings."""
_PLATFORM_QUERIES: Final = {
    PODMAN: (("info",), "{{.Host.OS}}/{{.Host.Arch}} {{if not .Host.ServiceIsRemote}}{{.Store.GraphRoot}}{{end}}"),
    DOCKER: (("version",), "{{.Server.Os}}/{{.Server.Arch}}"),
}
_DOCKER_VARIABLES: Final = {"BUILDKIT_PROGRESS": "plain", "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
_NO_REGISTRY: Final = re.compile(r'Error: .*short-name "(\w[^"\s]*)" did not resolve')
"""Podman has no such image, no alias, and no registry to search, as is Debian's default."""
_NO_SOURCE: Final = re.compile(r"Error: .*from=(\w\S*): no stage or image found")
"""Podman hides why it could not pull the image of a `COPY` or a mount."""
BASES_MAX: Final = 32
"""Of the images that one build may lack."""
EMULATOR_CRASH: Final = "qemu: uncaught target signal"
EMULATOR_ADVICE: Final = (
    "a program crashed under QEMU: on Apple silicon, let the engine use Rosetta (see `idunno docs reference/containers`), "
    "or deploy from a machine with the workers' architecture"
)
_ADVICE: Final = {
    EMULATOR_CRASH: EMULATOR_ADVICE,
    r"(?i)exec format error": "install qemu-user-static to build for another architecture, or build on such a machine",
    r"(?i)no space left": "free some disk space, or set TMPDIR to a larger disk",
    r"short-name .*enforced": "name the image with its registry, such as docker.io/",
    r"(COPY|ADD|RUN) only supports the|secret should have syntax|invalid mount (option|type)": (
        f"this Podman lacks an option of that step: build with Docker ({ENGINE_VARIABLE}={DOCKER}) or a newer Podman, "
        "or write the step without it"
    ),
    r"(?i)unauthorized:|authentication required|pull access denied|no basic auth|resource is denied": (
        "check the image's name, and run `{engine} login REGISTRY`"
    ),
    r"no (image found in|matching manifest)": "choose an image for the workers' architecture",
    r"requires BuildKit|unknown flag: ..secret": "install Docker's buildx plugin, and set DOCKER_BUILDKIT=1",
}


class LocalImage(NamedTuple):
    """An image in the engine's store."""

    id: str
    has_tags: bool

    @property
    def reference(self) -> str:
        """Docker's containerd store exports no image by its bare id."""
        return f"sha256:{self.id}"


class BuiltImages:
    """The images of one build. Podman leaves one for each earlier stage, and never removes it."""

    def __init__(self, tag: str) -> None:
        self.tag = tag  # a temporary one, for the result
        self.stages: dict[str, str] = {}  # the id of each earlier stage's image, by its number
        self._stage = ""

    def read(self, line: str) -> None:
        """Take a line of the build's output."""
        if step := re.match(r"\[(\d\d?)/(\d\d?)\] STEP ", line):
            self._stage = "" if step[1] == step[2] else step[1]
        elif self._stage and (image := re.fullmatch(r"--> ([0-9a-f]{11,64})", line)):
            self.stages[self._stage] = image[1]


@dataclass(frozen=True, slots=True)
class Engine:
    """An engine that answers. Its methods raise Unavailable at their deadline."""

    name: str
    platform: str  # its own, as in "linux/amd64"
    store: str = ""  # the folder of its images, if it is a Podman on this machine

    async def image(self, reference: str) -> LocalImage | None:
        """None if it does not have the image. No registry is asked."""
        template = "{{.Id}} {{len .RepoTags}}"
        match _answer(await _query(self.name, ("image", "inspect", reference), template)).split():
            case [image_id, tags]:
                return LocalImage(image_id.removeprefix("sha256:"), tags != "0")
        return None

    async def size(self, reference: str) -> int:
        """The bytes of a local image's archive, which may be compressed; 0 if it does not say."""
        answer = _answer(await _query(self.name, ("image", "inspect", reference), "{{.Size}}"))
        size = int(answer) if answer.isdecimal() else 0
        # Newer releases of Docker's containerd store count the layers both packed and unpacked, and
        # export the packed ones. The history has only the unpacked sizes.
        unpacked = await self._history_bytes(reference) if self.name == DOCKER else 0
        return size - unpacked if size > unpacked else size

    async def _history_bytes(self, reference: str) -> int:
        """0 if Docker does not say."""
        lines: list[str] = []
        words = [self.name, "history", "--human=false", reference, "--format", _ANSWER + "{{.Size}}"]
        await run_command(words, Deadline(None, QUERY_S), lines.append)
        answers = (line.removeprefix(_ANSWER) for line in lines if line.startswith(_ANSWER))
        return sum(int(answer) for answer in answers if answer.isdecimal())

    async def layer_folders(self, reference: str) -> list[Path]:
        """Where the overlay driver has the files of an image's layers. With another driver, the
        paths mean nothing."""
        lines: list[str] = []
        folders = 'split (print .GraphDriver.Data.UpperDir ":" .GraphDriver.Data.LowerDir) ":"'
        template = "{{range .}}{{range " + folders + "}}" + _ANSWER + "{{println .}}{{end}}{{end}}"
        words = [self.name, "image", "inspect", reference, "--format", template]
        await run_command(words, Deadline(None, QUERY_S), lines.append)
        return [Path(line.removeprefix(_ANSWER)) for line in lines if line.startswith(_ANSWER)]

    async def pull(self, reference: str, platform: str, deadline: Deadline, on_line: Callable[[str], None]) -> None:
        """A name that the engine cannot resolve means Docker Hub. Raises InvalidArgument."""
        words = [self.name, "pull", "--platform", platform]
        outcome = await run_command([*words, reference], deadline, on_line)
        if _image_in(outcome, _NO_REGISTRY):
            reference = f"docker.io/{reference}"
            outcome = await run_command([*words, reference], deadline, on_line)
        self.check(outcome, f"could not pull {reference}", "check the image's name, and that its registry answers")

    async def build(
        self,
        built: BuiltImages,
        arguments: Sequence[str],
        platform: str,
        deadline: Deadline,
        on_line: Callable[[str], None],
    ) -> None:
        """Raises InvalidArgument."""

        def read(line: str) -> None:
            built.read(line)
            on_line(line)

        words = [self.name, "build", "--force-rm", "--tag", built.tag]
        if self.name == PODMAN:
            words += ["--layers", "--format", "docker"]  # its default format ignores SHELL
        elif await self._builds_with("--load"):
            words.append("--load")  # some builders of buildx would keep the image to themselves
        # With --platform, Podman asks a registry even for a base that it has.
        if self.name == DOCKER or platform != self.platform:
            words += ["--platform", platform]
        pulled: list[str] = []
        while True:  # only Podman knows which stages it needs, and how the user resolves their names
            outcome = await run_command([*words, *arguments], deadline, read, _DOCKER_VARIABLES)
            lacking = _image_in(outcome, _NO_REGISTRY) or _image_in(outcome, _NO_SOURCE)
            if not lacking or lacking in pulled or len(pulled) == BASES_MAX:
                break
            await self.pull(lacking, platform, deadline, on_line)
            pulled.append(lacking)
        self.check(outcome, "could not build the image", "correct that, and run the command again")

    async def _builds_with(self, flag: str) -> bool:
        lines: list[str] = []
        await run_command([self.name, "build", "--help"], Deadline(None, QUERY_S), lines.append)
        return any(flag in line.split() for line in lines)

    async def save(self, reference: str, output: Path | int, deadline: Deadline) -> None:
        """Write the image's archive to a file or a descriptor. Raises InvalidArgument."""
        if isinstance(output, Path):
            outcome = await run_command([self.name, "save", "--output", str(output), reference], deadline)
        else:
            outcome = await run_command([self.name, "save", reference], deadline, output=output)
        self.check(outcome, "could not export the image", "correct that, and run the command again")

    @asynccontextmanager
    async def building(self, project: str, deploy: str) -> AsyncIterator[BuiltImages]:
        """The block of one build. Its images then replace the project's former ones, because an
        engine deletes the cached steps of an image with its last tag. `deploy` is a unique name."""
        built = BuiltImages(temporary_tag(deploy))
        lasting = f"{CACHE_REPOSITORY}:{re.sub(r'[^A-Za-z0-9_.-]', '_', project)[:120]}"
        try:
            yield built
        finally:
            with suppress(Unavailable):  # that must not hide the result of the build
                if await self._keep(built.tag, lasting):
                    await self._run("rmi", built.tag)
                    for stage, image in reversed(built.stages.items()):
                        await self._keep(image, f"{lasting}.stage{stage}")

    async def forget(self, deploys: Sequence[str]) -> None:
        """Remove the containers and temporary images of deploys that have ended, or were killed."""
        for deploy in deploys:
            with suppress(Unavailable):
                await self._run("rm", "--force", "--volumes", deploy)
                await self._run("rmi", temporary_tag(deploy))

    async def _keep(self, image: str, tag: str) -> bool:
        """Move the tag, and remove an image that it alone has kept. False: there is no `image`."""
        former = await self.image(tag)
        if not (await self._run("tag", image, tag)).succeeded:
            return False
        if former is not None and (now := await self.image(former.reference)) is not None and not now.has_tags:
            await self._run("rmi", former.reference)  # the engine refuses this for an image in use
        return True

    async def _run(self, *arguments: str) -> Outcome:
        return await run_command([self.name, *arguments], Deadline(None, QUERY_S))

    def check(self, outcome: Outcome, what: str, advice: str) -> None:
        """Raises InvalidArgument if the command has failed."""
        if outcome.succeeded:
            return
        known = [text for sign, text in _ADVICE.items() if re.search(sign, outcome.indented)]
        if known:
            advice = known[0].format(engine=self.name)
        raise InvalidArgument(f"{self.name} {what}:\n\n{outcome.indented}\n\n{advice}")


def _image_in(outcome: Outcome, error: re.Pattern[str]) -> str:
    """The image for which a command has failed with this error, or ""."""
    names = [found[1] for found in map(error.match, outcome.lines) if found]
    return names[0] if names and not outcome.succeeded else ""


def temporary_tag(deploy: str) -> str:
    return _BUILDING + deploy


async def find_engine() -> Engine:
    """Podman if it works, and else Docker. Raises Unavailable, InvalidArgument."""
    chosen = os.environ.get(ENGINE_VARIABLE, "")
    if chosen and chosen not in _PLATFORM_QUERIES:
        raise InvalidArgument(f"{ENGINE_VARIABLE} is {chosen[:80]!r}: set it to {PODMAN} or {DOCKER}")
    faults = []
    for name in [chosen] if chosen else _PLATFORM_QUERIES:
        try:
            return await _probe(name)
        except Unavailable as error:
            faults.append(str(error))
    raise Unavailable(
        f"this machine needs Podman or Docker to build or pull an image, but {', and '.join(faults)}: "
        f"{_how_to_get(chosen or PODMAN)}, or deploy an image that was saved elsewhere as image:./FILE.tar"
    )


def _how_to_get(name: str) -> str:
    if sys.platform == "darwin":
        return "install or start Podman Desktop or Docker Desktop"
    if shutil.which(name):
        return f"start or repair {name}"
    if name == DOCKER:
        return f"install Docker, unset {ENGINE_VARIABLE}"
    install = own_distribution().how_to_install([PODMAN])
    return f"start Docker, {install}" if shutil.which(DOCKER) else install


async def _probe(name: str) -> Engine:
    if shutil.which(name) is None:
        raise Unavailable(f"{name} is not installed")
    try:
        outcome = await _query(name, *_PLATFORM_QUERIES[name])
    except Unavailable:
        raise Unavailable(f"{name} does not answer within {QUERY_S:g} s") from None
    platform, _, store = _answer(outcome).partition(" ")
    if not platform:
        said = " ".join(line.removeprefix(_ANSWER) for line in outcome.lines)
        raise Unavailable(f"{name} has no running engine ({one_line(said, characters_max=300)})")
    if not platform.startswith("linux/"):
        raise Unavailable(f"{name} is set to containers for {platform}, not for Linux")
    return Engine(name, platform, store)


async def _query(name: str, arguments: Sequence[str], template: str) -> Outcome:
    return await run_command([name, *arguments, "--format", _ANSWER + template], Deadline(None, QUERY_S))


def _answer(outcome: Outcome) -> str:
    answers = [line.removeprefix(_ANSWER) for line in outcome.lines if line.startswith(_ANSWER)]
    return answers[0] if answers and outcome.succeeded else ""
