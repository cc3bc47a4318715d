"""Creates, starts and removes the container of `--fetch`, with the user's own engine."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.sockets.link_local import NO_LOOK_UPS
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import PODMAN, Engine, temporary_tag
from idunno.client.containers.processes import run_command
from idunno.client.fetching.container_app import ContainerApp
from idunno.client.fetching.container_files import CERTIFICATES
from idunno.client.fetching.container_receipts import receipt_files
from idunno.client.fetching.reaching import LOOPBACK, FromInside, FromOutside, bound_port, python_among
from idunno.client.fetching.start import CERTIFICATE_VARIABLES, StartSettings
from idunno.client.fetching.variables import route_on_loopback
from idunno.client.fetching.warming import within
from idunno.models.fetched.archives import Added, Archive, write_archive
from idunno.models.fetched.layers import LayerPaths, digests_of
from idunno.models.hosted.downloads import offline_variables, without_address_look_up
from idunno.models.images.image import SavedImage
from idunno.planner.starts.shell import assignments
from idunno.runtimes.web.container.ports import PortChoice, port_variable

TASKS_MAX: Final = 32_768
"""Podman lowers its own limit to the kernel's, which may be this."""
LIFE_S: Final = 12 * 3600
"""Podman then ends the container of a client that was killed."""


class LocalContainer:
    """A version's container on this machine. It has the name of the deploy's scratch folder, so the
    next deploy removes it if this one is killed."""

    def __init__(self, engine: Engine, image: SavedImage, paths: LayerPaths, settings: StartSettings) -> None:
        assert settings.spec.launch.container is not None
        self._engine, self._image, self._paths, self._settings = engine, image, paths, settings
        self._container, self._name = settings.spec.launch.container, settings.scratch.name
        self.python = python_among(paths.files, assignments(image.config.env or []).get("PATH", ""))

    @asynccontextmanager
    async def started(
        self, idle_s: float, offline_with: Sequence[Archive] | None = None
    ) -> AsyncIterator[ContainerApp]:
        """`idle_s`: how long it may be idle before it serves. `offline_with`: it gets these files
        in place of a network. Raises ModelFailed, InvalidArgument, Unavailable, OSError."""
        engine, settings = self._engine, self._settings
        variables = self._variables(is_offline=offline_with is not None)
        port = int(variables["PORT"]) if variables["PORT"].isdecimal() else 0
        choice = PortChoice(self._container.port, self._container.exposed, port)
        network = self._network(choice.expected) if offline_with is None else ["--network=none"]
        running = None
        try:
            await self._create(network, variables)
            for archive in offline_with or ():
                await self._copy_in(archive)
            way = await self._way(choice.expected)
            start = [engine.name, "start", "--attach", self._name]
            running = asyncio.create_task(run_command(start, Deadline(LIFE_S, 0), settings.on_line))
            volumes = [] if engine.name == PODMAN else list(self._image.config.volumes or ())
            app = ContainerApp(way, running, self._paths, volumes, settings)
            async with within(settings.timeout_s, "the container's start"):
                await app.await_server(choice, idle_s)
            yield app
        finally:
            await engine.forget([self._name])
            if running is not None:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)

    def _variables(self, *, is_offline: bool) -> dict[str, str]:
        container = self._container
        is_named = container.port or container.port_variable or container.exposed
        variables = {
            "PORT": str(port_variable(container) if is_named else bound_port()),  # it may share this machine's ports
            "PYTHONUNBUFFERED": "1",
            "STREAMLIT_SERVER_SCRIPT_HEALTH_CHECK_ENABLED": "true",
            **NO_LOOK_UPS,
            **without_address_look_up(assignments(self._image.config.env or [])),
        }
        if self._settings.certificates:
            variables |= dict.fromkeys(CERTIFICATE_VARIABLES, CERTIFICATES)
        variables |= self._settings.variables
        return variables | (offline_variables() | {"TRANSFORMERS_OFFLINE": "1"} if is_offline else {})

    def _network(self, ports: Sequence[int]) -> list[str]:
        """The engine's default network, wherever that is enough."""
        route = route_on_loopback(self._settings.variables)
        if self.python and not route:
            return []
        if not self.python:
            _check_free(ports)
        if sys.platform != "linux" and not route:  # the engine runs in a virtual machine
            return [f"--publish={LOOPBACK}:{port}:{port}" for port in ports]
        why = f"{route} names its loopback" if route else "the image has no Python"
        self._settings.inform(f"  it shares this machine's network and ports, because {why}")
        return ["--network=host"]

    async def _create(self, network: Sequence[str], variables: Mapping[str, str]) -> None:
        """A secret is in no argument, which every user of this machine could read. The project's
        variables are not in the engine's environment, where they would configure the engine."""
        scratch, command = self._settings.scratch, self._container.command
        file = scratch / "variables"
        options = [f"--name={self._name}", "--pull=never", "--no-healthcheck", "--log-driver=none", *network]
        options += ["--security-opt=no-new-privileges", "--ulimit=core=0:0", "--stop-timeout=0", f"--env-file={file}"]
        if self._engine.name == PODMAN:
            options += ["--image-volume=ignore", "--systemd=false", f"--timeout={LIFE_S}", *_own_limits()]
        if command:
            options.append(f"--entrypoint={command[0]}")
        with_lines = {name: value for name, value in variables.items() if not value.isprintable()}
        plain = self._settings.spec.variables
        inherited = {name: value for name, value in with_lines.items() if plain.get(name) != value}
        options += [f"--env={name}" if name in inherited else f"--env={name}={plain[name]}" for name in with_lines]
        lines = [f"{name}={value}" for name, value in variables.items() if name not in with_lines]
        reference = await self._reference()
        try:
            file.write_bytes("\n".join([*lines, ""]).encode())
            await self._run("create", *options, reference, *command[1:], variables=inherited)
        finally:
            file.unlink(missing_ok=True)
        if given := self._given_files():
            archive = await in_thread(write_archive, given, scratch)
            await self._copy_in(archive)

    async def _copy_in(self, archive: Archive) -> None:
        """Podman leaves a copy of its input in TMPDIR. On macOS, it also has its socket there."""
        variables = {"TMPDIR": str(self._settings.scratch)} if sys.platform == "linux" else {}
        # Docker's --archive fails for a USER with a group or without an account.
        options = ["--archive"] if self._engine.name == PODMAN else []
        await self._run("cp", *options, "-", f"{self._name}:/", variables=variables, source=archive.path)

    def _given_files(self) -> list[Added]:
        """The folders of VOLUME, which a worker makes too, the receipts, and the certificates."""
        volumes = {path.strip("/") for path in self._image.config.volumes or ()}
        mode = 0o755 if self._engine.name == PODMAN else 0o777  # only Podman gives them to the image's user
        given = [Added(path, mode=mode) for path in volumes - {"", *self._paths.folders, *self._paths.files}]
        if self.python:
            given += receipt_files(self._paths.folders, self._settings.scratch)
        if certificates := self._settings.certificates:
            bundle = self._settings.scratch / "certificates.pem"
            bundle.write_bytes(certificates)
            given.append(Added(CERTIFICATES[1:], bundle, len(certificates), mode=0o644))
        return given

    async def _reference(self) -> str:
        """The engine lacks the image of an archive."""
        if await self._engine.image(self._image.id) is not None:
            return self._image.id
        tag = temporary_tag(self._name)
        archive = await in_thread(_retagged, self._image, tag, self._settings.scratch)
        await self._run("load", "--input", str(archive))
        archive.unlink()
        return tag

    async def _way(self, ports: Sequence[int]) -> FromInside | FromOutside:
        if not self.python:
            return FromOutside(self._engine.name, self._name, ports)
        mode = await self._run("container", "inspect", "--format", "{{.HostConfig.NetworkMode}}", self._name)
        return FromInside(self._engine.name, self._name, self.python, "host" if "host" in mode else "own")

    async def _run(
        self, *arguments: str, variables: Mapping[str, str] | None = None, source: Path | None = None
    ) -> list[str]:
        words, deadline = [self._engine.name, *arguments], Deadline(self._settings.timeout_s, 0)
        outcome = await run_command(words, deadline, variables=variables, source=source)
        self._engine.check(outcome, "could not create the container", "check that it can run containers")
        return outcome.lines


def _own_limits() -> list[str]:
    """As root, Podman would ask for higher ones, and fail on a machine that allows none."""
    if sys.platform != "linux":
        return []
    import resource

    files, tasks = resource.getrlimit(resource.RLIMIT_NOFILE)[1], resource.getrlimit(resource.RLIMIT_NPROC)[1]
    tasks = TASKS_MAX if tasks == resource.RLIM_INFINITY else min(tasks, TASKS_MAX)
    return [f"--ulimit=nofile={files}", f"--ulimit=nproc={tasks}"]


def _check_free(ports: Sequence[int]) -> None:
    """Or the requests would go to another server."""
    for port in ports:
        try:
            bound_port(port)
        except (OSError, OverflowError) as error:
            raise InvalidArgument(
                f"an image without Python needs port {port} of this machine for `--fetch` ({error}): free that port, "
                "or name another with `--port`"
            ) from None


def _retagged(image: SavedImage, tag: str, scratch: Path) -> Path:
    """An archive with only this tag. Loading the user's own would move its tags in the engine."""
    layers = [f"{digest}.layer" for digest in digests_of(image.config_bytes)]
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": layers}]
    (scratch / "config.json").write_bytes(image.config_bytes)
    (scratch / "manifest.json").write_text(json.dumps(manifest))
    with image.open() as reader:
        for layer in image.layers:
            with (scratch / f"{layer.digest}.layer").open("wb") as output:
                output.writelines(reader.pieces(layer))
    files = [scratch / name for name in {"config.json", "manifest.json", *layers}]
    archive = write_archive([Added(file.name, file, file.stat().st_size) for file in files], scratch)
    for file in files:
        file.unlink()
    return archive.path
