"""The helper's process (models/fetched/start_messages.py). It ends and tidies up when its input
does, and so also after the client is killed.

Unlike on a worker, the project has UDP for its look-ups, no load timeout, and most of the disk.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import ssl
import sys
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.tasks import end, in_thread
from idunno.ipc import refusals
from idunno.ipc.control import WORKING_FOLDER
from idunno.ipc.last_lines import LastLines, MaskedOutput
from idunno.ipc.masking import Mask
from idunno.ipc.spawn import ending
from idunno.models.fetched.record import FETCHED_BYTES_MAX
from idunno.models.fetched.start_messages import Event, HelperPlan, line_of
from idunno.models.fetched.unpacking import make_links, unpack
from idunno.models.findings import Finding, findings_of
from idunno.sandbox.host import folders
from idunno.sandbox.host.environment import Environment
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.sandboxes import Sandbox, Sandboxes
from idunno.worker.core.reports import reported_in
from idunno.worker.environments.granted_network import READ
from idunno.worker.environments.progress import Progress
from idunno.worker.fetching.packages import project_environment
from idunno.worker.storage.fetched_view import move_into

LIMITS: Final = Limits(disk_bytes=2 * FETCHED_BYTES_MAX, disk_setting="")
"""A download may have a temporary copy."""
PROGRESS_S: Final = 0.5
PLAN_BYTES_MAX: Final = 64 * 1024**2
LINE_CHARACTERS_MAX: Final = 2_000


class Helper:
    """One start of a project."""

    def __init__(self, plan: HelperPlan) -> None:
        self._plan, self._sandboxes = plan, Sandboxes(plan.cache, LIMITS)
        self.sandbox: Sandbox | None = None
        self._mask = Mask(plan.secrets)

    async def run(self) -> None:
        """Returns when the project has ended. Its files stay until the sandbox is closed."""
        how = "idunno's helper has failed"
        causes: list[Finding] = []
        try:
            await self._sandboxes.remove_leftovers()
            if why := self._sandboxes.unconfined:
                _tell(Event("notice", f"warning: the project starts without a sandbox on this machine, because {why}"))
            async with AsyncExitStack() as packages:
                self.sandbox = sandbox = await self._start(await self._install(packages))
                await in_thread(self._copy_project, sandbox)
                _tell(Event("started", sandbox.own))
                how = await self._follow(sandbox)
            _, causes = self._reported(sandbox)
        except (IdunnoError, OSError) as error:
            how, causes = str(error), list(findings_of(error))
        finally:
            _tell(Event("ended", how, tuple(causes)))

    async def _install(self, held: AsyncExitStack) -> Environment:
        progress = Progress()
        reporting = asyncio.create_task(_report(progress))
        try:
            provided = await held.enter_async_context(project_environment(self._sandboxes, self._plan.files, progress))
            return provided.environment
        finally:
            await end(reporting)

    async def _start(self, environment: Environment) -> Sandbox:
        system, connection = ssl.get_default_verify_paths(), self._plan.connection
        sandbox = await self._sandboxes.start(
            "idunno.runner.fetching",
            [str(connection)],
            inherited=[connection],
            environment=environment,
            read=[*READ, self._plan.certificates, system.openssl_cafile, system.openssl_capath],
            network=self._plan.offline_with is None,
        )
        os.close(connection)
        sandbox.slows_prints = True
        return sandbox

    def _copy_project(self, sandbox: Sandbox) -> None:
        """The copy is made where the code in the project's packages cannot redirect it."""
        home = Path(sandbox.given, "home")
        staged = home / WORKING_FOLDER
        for name, path in self._plan.files.items():
            (staged / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, staged / name)
        links: dict[str, str] = {}
        for archive in self._plan.offline_with or ():
            links |= unpack(Path(archive), home.joinpath)
        make_links(links, home.joinpath)
        sandbox.copied_bytes = folders.stored_bytes(str(home))
        move_into(home, Path(sandbox.own))

    async def _follow(self, sandbox: Sandbox) -> str:
        """Pass on what the project prints. Returns how it has ended."""
        assert sandbox.pipes.stderr is not None
        lines, output = LastLines(), MaskedOutput(sandbox.pipes.stderr.read)
        lines.on_lines, output.mask = partial(self._tell_lines, sandbox), self._mask
        await lines.read(output)
        await sandbox.exited()
        return f"its process has ended: {sandbox.kill_reason or ending(sandbox.transport.get_returncode())}"

    def _reported(self, sandbox: Sandbox) -> tuple[list[Finding], list[Finding]]:
        return reported_in(refusals.read(sandbox.own), self._mask)

    def _tell_lines(self, sandbox: Sandbox, lines: list[str]) -> None:
        """The process reports a refusal, and then prints it."""
        refused, _ = self._reported(sandbox)
        by_line = {f"warning: {one}": one for one in refused}
        for line in lines:
            if line in by_line:
                _tell(Event("notice", line, (by_line[line],)))
            else:
                _tell(Event("line", line[:LINE_CHARACTERS_MAX]))


async def _report(progress: Progress) -> None:
    told, notices = "", 0
    while True:
        await asyncio.sleep(PROGRESS_S)
        if str(progress) != told:
            _tell(Event("step", told := str(progress)))
        for notice in progress.notices[notices:]:
            _tell(Event("notice", notice))
        notices = len(progress.notices)


def _tell(event: Event) -> None:
    with suppress(ConnectionError):  # the client has gone, so the input ends too
        sys.stdout.buffer.write(line_of(event))
        sys.stdout.buffer.flush()


async def _serve() -> None:
    orders = asyncio.StreamReader(PLAN_BYTES_MAX)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    helper = Helper(msgspec.json.decode(await orders.readline(), type=HelperPlan))
    running = asyncio.create_task(helper.run())
    try:
        while await orders.readline() and helper.sandbox is not None:
            helper.sandbox.kill()
    finally:
        await end(running)
        if helper.sandbox is not None:
            await helper.sandbox.close()


if __name__ == "__main__":
    asyncio.run(_serve())
