"""Starts a project in the sandbox on this machine, with a network, through a helper process."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.ids import without_login
from idunno.base.tasks import end, outcome_of
from idunno.base.text import escaped, some_of
from idunno.client.connection.package_cache import locked_cache
from idunno.client.fetching.sandbox_files import added_to, changed_in, entries_in
from idunno.client.fetching.start import CERTIFICATE_VARIABLES, Response, Started, StartSettings
from idunno.models.fetched import start_messages as messages
from idunno.models.fetched.archives import Added, Archive
from idunno.models.fetched.record import PROJECT
from idunno.models.fetched.start_messages import LINE_BYTES_MAX, Reply, line_of
from idunno.models.fetched.warm import WarmRequest
from idunno.models.findings import Finding, with_findings
from idunno.models.hosted.downloads import offline_variables
from idunno.models.kinds import FoundModel
from idunno.models.requirements.pip_settings import PROXIES

HELPER: Final = "idunno.worker.fetching.main"
PROGRESS_S: Final = 2.0
PROGRESS_BYTES: Final = 10**6
EXIT_S: Final = 2.0
"""For a process that has closed its socket. Its own status says more than a kill."""
STOP_S: Final = 120.0
"""For the helper to delete the project's files."""


@asynccontextmanager
async def started_in_sandbox(
    found: FoundModel, settings: StartSettings, offline_with: Sequence[Archive] | None = None
) -> AsyncIterator[Started]:
    """`offline_with`: what it gets instead of a network. Raises InvalidArgument, ModelFailed,
    Unavailable, OSError."""
    if not sys.platform.startswith("linux"):
        raise InvalidArgument("only Linux has the sandbox for `--fetch`: deploy from there, or add `--container`")
    async with AsyncExitStack() as cleanup:
        project = SandboxedProject(found, settings, offline_with)
        await project.start_helper(cleanup)
        try:
            await _load_within(project, settings.timeout_s)
            yield project
        except ModelFailed as error:
            if project.is_set_up.is_set():  # else the helper is still installing
                await project.stop()  # for its last lines, and the causes
            with_findings(error, *project.causes)
            raise
        await project.stop()  # for its last warnings


async def _load_within(project: SandboxedProject, timeout_s: float) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            await project.load()
    except TimeoutError:
        raise ModelFailed(f"it has not started within {timeout_s:g} s; give a longer timeout") from None


class SandboxedProject:
    """Implements Started."""

    def __init__(self, found: FoundModel, settings: StartSettings, offline_with: Sequence[Archive] | None) -> None:
        self._archives = None if offline_with is None else [str(one.path.resolve()) for one in offline_with]
        self._found, self._settings = found, settings
        self._secrets = [name for name in settings.spec.secrets if name in settings.variables]
        self._home: Path | None = None
        self.is_set_up = asyncio.Event()  # or it has failed
        self._turn = asyncio.Lock()
        self._busy_checks = 0
        self.causes: Sequence[Finding] = ()  # of a failure; they are known after `stop`

    async def start_helper(self, cleanup: AsyncExitStack) -> None:
        cache = locked_cache(cleanup.enter_context(ExitStack()))
        ours, theirs = socket.socketpair()
        with theirs:
            self._replies, self._commands = await asyncio.open_connection(sock=ours, limit=LINE_BYTES_MAX)
            cleanup.callback(self._commands.transport.abort)
            self._plan = await asyncio.to_thread(self._helper_plan, cache, theirs.fileno())
            self._helper = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", HELPER),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                pass_fds=[theirs.fileno()],
                limit=LINE_BYTES_MAX,
                cwd="/",
                env=without_login(),
                start_new_session=True,  # after Ctrl-C, it must still tidy up
            )
        assert self._helper.stdin is not None
        self._orders = self._helper.stdin
        self._ending = asyncio.create_task(self._follow_helper())
        cleanup.push_async_callback(self._stop_helper)
        self._orders.write(line_of(self._plan))

    async def load(self) -> None:
        await self.is_set_up.wait()
        spec, variables = self._settings.spec, dict(self._settings.variables)
        if self._archives is not None:
            variables |= {name: spec.variables.get(name, value) for name, value in offline_variables().items()}
            variables = {name: value for name, value in variables.items() if name.lower() not in PROXIES}
        if self._plan.certificates:
            variables |= dict.fromkeys(CERTIFICATE_VARIABLES, self._plan.certificates)
        load = messages.LoadProject(
            spec.runtime, variables, self._secrets, spec.config.hosts, bool(spec.ports), self._archives is not None
        )
        reply = await self._call(load)
        if reply.error:
            raise ModelFailed(escaped(reply.error))

    async def send(self, request: WarmRequest) -> Response:
        file = request.uploads[0].name if request.uploads else ""
        reply = await self._call(messages.Send(request.method, request.target, request.headers, request.body, file))
        if reply.error:
            raise ModelFailed(escaped(f"{request}: {reply.error}"))
        return Response(reply.status, reply.start, reply.location)

    async def run_python(self, code: str) -> str:
        return (await self._call(messages.RunPython(code))).error

    async def activity(self) -> int:
        if not self._turn.locked() and (await self._call(messages.IsDownloading())).is_downloading:
            self._busy_checks += 1
        return self._busy_checks + await asyncio.to_thread(self._added_bytes)

    async def finish(self) -> list[Added]:
        await self.stop()
        assert self._home is not None
        if changed := await asyncio.to_thread(changed_in, self._home, self._plan.files):
            self._settings.inform(
                f"warning: the start has changed {escaped(some_of(changed))}, but the version has the project's own: "
                "if that is a download, remove it from the project"
            )
        return await asyncio.to_thread(added_to, self._home, self._given())

    def _given(self) -> set[str]:
        files = [PurePosixPath(PROJECT, name) for name in self._plan.files]
        return {str(path) for file in files for path in (file, *file.parents)}

    def _added_bytes(self) -> int:
        given, entries = self._given(), entries_in(self._home) if self._home else ()
        return sum(found.st_size for name, found in entries if name not in given)

    def _helper_plan(self, cache: Path, connection: int) -> messages.HelperPlan:
        files = {}
        for number, file in enumerate(self._found.files):
            files[file.name] = str(file.path.resolve()) if file.path else self._saved(f"made-{number}", file.content)
        bundle = self._settings.certificates
        certificates = self._saved("certificates.pem", bundle) if bundle else ""
        secrets = [self._settings.variables[name] for name in self._secrets]
        return messages.HelperPlan(str(cache), files, certificates, connection, secrets, self._archives)

    def _saved(self, name: str, content: bytes) -> str:
        path = self._settings.scratch.resolve() / name
        path.write_bytes(content)
        return str(path)

    async def _call(self, command: messages.Command) -> Reply:
        async with self._turn:
            if not self._ending.done():
                self._commands.write(line_of(command))
                with suppress(ConnectionError, ValueError, msgspec.DecodeError):  # the helper knows why
                    return await self._reply()
                await asyncio.wait([self._ending], timeout=EXIT_S)
            raise ModelFailed(escaped(await self.stop()))

    async def _reply(self) -> Reply:
        """Shows the size of the downloads meanwhile, since not every library does."""
        shown_bytes = 0
        while True:
            with suppress(TimeoutError):  # it is still working
                return msgspec.json.decode(await asyncio.wait_for(self._replies.readline(), PROGRESS_S), type=Reply)
            if (size := await asyncio.to_thread(self._added_bytes)) > shown_bytes + PROGRESS_BYTES:
                shown_bytes = size
                self._settings.on_line(f"{size / 1e6:,.0f} MB so far")

    async def _follow_helper(self) -> str:
        """Returns how the project has ended."""
        assert self._helper.stdout is not None
        try:
            async for line in self._helper.stdout:
                event = msgspec.json.decode(line, type=messages.Event)
                if event.kind == "ended":
                    self.causes = event.findings
                    return event.text
                self._on_event(event)
            return "idunno's helper process was killed"
        finally:
            self.is_set_up.set()

    def _on_event(self, event: messages.Event) -> None:
        if event.kind == "started":
            self._home = Path(event.text)
            self.is_set_up.set()
        elif event.kind != "line":
            for finding in event.findings:
                self._settings.on_refusal(finding)
            self._settings.inform(escaped(event.text))
        elif text := event.text.replace(f"{self._home}/{PROJECT}/", "").rstrip():
            self._settings.on_line(escaped(text))

    async def stop(self) -> str:
        if not self._ending.done():
            self._orders.write(b"\n")
        return await asyncio.wait_for(outcome_of(self._ending), STOP_S)

    async def _stop_helper(self) -> None:
        self._orders.close()
        try:
            await end(self._ending)
            with suppress(TimeoutError):  # the next start removes the rest
                await asyncio.wait_for(self._helper.communicate(), STOP_S)
        finally:
            if self._helper.returncode is None:
                self._helper.kill()
