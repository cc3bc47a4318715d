# One attempt at a training: its packages, its files, its script,
# and the model that the script has written.
#
# Rule 1: the script runs beside the worker's slots with all cores, at a lower priority than models.
#         A conversion's is only just lower, because a deploy waits for it.
# Rule 2: a model that runs code is served with the packages that it was trained with.
from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import Exhausted, ModelFailed, NotFound
from idunno.base.os_errors import reason
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.features.training.service import starvation
from idunno.features.training.service.output import OutputBuffer
from idunno.features.training.service.records import Training
from idunno.ipc.control import MODEL_NICE
from idunno.ipc.spawn import ending
from idunno.models import kinds, requirements
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import entry_in
from idunno.node.system.context import NodeContext
from idunno.sandbox.host.environment import Environment
from idunno.sandbox.host.one_shot import finished
from idunno.sandbox.host.sandboxes import Sandbox, Sandboxes
from idunno.scheduler.api.calls import FileVersion
from idunno.scheduler.state.unconfined import runs_code
from idunno.sdfs.core.environment_names import is_wheel
from idunno.sdfs.core.training_names import made_folder
from idunno.worker.environments.environments import Environments
from idunno.worker.environments.progress import Progress
from idunno.worker.storage import stored_files
from idunno.worker.storage.stored_files import on_disk

BELOW_MODELS: Final = 5
"""Nice levels. On a core that it shares with one busy model, a training then gets a quarter."""
CONVERSION_BELOW_MODELS: Final = 1
PROGRESS_S: Final = 0.5


class Attempts:
    def __init__(self, node: NodeContext, sandboxes: Sandboxes, environments: Environments, *, cores: int) -> None:
        self._node, self._sandboxes, self._environments = node, sandboxes, environments
        self._threads = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"), str(cores))

    async def train(self, training: Training, output: OutputBuffer) -> tuple[str, list[FileVersion]]:
        """Returns the kind and the stored files of the model. Raises ModelFailed or InvalidArgument
        for what another attempt would not fix, and other IdunnoErrors."""
        kept = await self._kept_api(training.model)
        async with (
            self._ran(training, output) as (sandbox, environment),
            finished(
                self._sandboxes,
                "idunno.features.training.runner.find_model",
                [training.model, f"{sandbox.own}/work", sandbox.given, training.script, *kept],
                failure=f"{training.script} left no model",
                read=[sandbox.own, sandbox.given],
            ) as own,
        ):
            kind = await on_disk(lambda: Path(own, "kind").read_text(encoding="utf-8"))
            packages = [one for one in training.files if one.path == requirements.NAME or is_wheel(one.path)]
            # A model from a repository is served by an engine, not by the packages that trained it.
            is_shared = environment and runs_code(kind) and kinds.kind(kind).select is None
            return kind, await self._store(own, training, packages if is_shared else [])

    async def _kept_api(self, model: str) -> tuple[str, str]:
        """The serving version's kind and `--api`, which a trained model of that kind keeps."""
        if (serving := self._node.machine.registry.find(model)) is None:
            return "", ""
        for file in serving.files:
            if file.path == ENTRY:
                with suppress(NotFound):  # the training replaces files that are lost
                    content, _ = await stored_files.read(self._node.files, file.name)
                    return serving.runtime, entry_in(content).given_api
        return "", ""

    async def convert(self, training: Training, output: OutputBuffer) -> list[FileVersion]:
        """Returns the stored files that the function has made. Raises as `train` does."""
        async with self._ran(training, output) as (sandbox, _):
            output.say("storing the converted model")
            return await self._store(sandbox.own, training, [])

    @asynccontextmanager
    async def _ran(self, training: Training, output: OutputBuffer) -> AsyncIterator[tuple[Sandbox, Environment]]:
        """The sandbox of a process that has succeeded, and its environment."""
        files = [self._stored(file) for file in training.files]
        async with AsyncExitStack() as stack:
            progress = Progress()
            reporting = asyncio.create_task(_report_progress(progress, output))
            try:
                environment, _ = await stack.enter_async_context(self._environments.held(files, progress))
            finally:
                reporting.cancel()
            sandbox = await self._start(training, environment)
            stack.push_async_callback(sandbox.close)
            pid = sandbox.transport.get_pid()
            _lower_priority(pid, CONVERSION_BELOW_MODELS if training.is_conversion else BELOW_MODELS)
            if not training.is_conversion:
                stack.callback(asyncio.create_task(starvation.watch(pid, output)).cancel)
            for file in files:
                if not is_wheel(file.path):
                    await stored_files.fetch(self._node.files, file, f"{sandbox.given}/{file.path}")
            await _run_script(sandbox, training, output)
            yield sandbox, environment

    def _stored(self, file: FileVersion) -> ModelFile:
        stored = self._node.machine.namespace.version(file.name, file.version)
        return ModelFile(file.path, file.name, file.version, stored.size, stored.blocks)

    async def _start(self, training: Training, environment: Environment) -> Sandbox:
        module = f"idunno.features.training.runner.{'conversion' if training.is_conversion else 'script'}"
        try:
            return await self._sandboxes.start(
                module, [training.script], environment=environment, variables=self._threads
            )
        except OSError as error:
            raise Exhausted(f"no process can be started: {reason(error)}") from error

    async def _store(self, own: str, training: Training, kept: Sequence[FileVersion]) -> list[FileVersion]:
        """`kept`, and the other files in the folder `model` of a process that has ended."""
        made = {one.path: one for one in kept}
        for path in await on_disk(lambda: _written(Path(own, "model"))):
            if path not in made:
                name = made_folder(training.model, training.training, training.attempt) + path
                made[path] = FileVersion(
                    path, name, await stored_files.put(self._node.files, f"{own}/model/{path}", name)
                )
        return list(made.values())


def _lower_priority(pid: int, below_models: int) -> None:
    """Where the kernel groups processes by session, only the groups' levels count, and those of
    models are at 0."""
    with suppress(OSError):  # it has ended already, or the kernel has no such groups
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + MODEL_NICE + below_models)
        Path(f"/proc/{pid}/autogroup").write_text(str(below_models), encoding="ascii")


async def _run_script(sandbox: Sandbox, training: Training, output: OutputBuffer) -> None:
    """Raises ModelFailed."""
    stdin, stderr = sandbox.pipes.stdin, sandbox.pipes.stderr
    assert stdin is not None
    assert stderr is not None
    what = "its conversion" if training.is_conversion else training.script
    if not stdin.is_closing():
        stdin.write(b"begin\n")
        stdin.close()
    try:
        async with asyncio.timeout(training.limit_s or None):
            while piece := await stderr.read(64 * 1024):
                output.add(piece)
            await sandbox.pipes.exited.wait()
    except TimeoutError:
        raise ModelFailed(f"{what} did not finish within its limit of {training.limit_s:g} s") from None
    if status := sandbox.transport.get_returncode():
        if training.is_conversion and (last := output.last_lines(1)).startswith("ERROR: ") and status == 1:
            raise ModelFailed(last.removeprefix("ERROR: "))
        said = f"; last lines: {lines}" if (lines := output.last_lines()) else ""
        raise ModelFailed(f"{what} failed: {sandbox.kill_reason or ending(status)}{said}")


async def _report_progress(progress: Progress, output: OutputBuffer) -> None:
    reported = ""
    while True:
        await asyncio.sleep(PROGRESS_S)
        if str(progress) not in ("", reported):
            output.say(reported := str(progress))


def _written(folder: Path) -> list[str]:
    """Raises ModelFailed. The node could read its own secrets through a link."""
    paths = [folder] if folder.is_symlink() else sorted(folder.rglob("*"))
    if link := next(filter(Path.is_symlink, paths), None):
        raise ModelFailed(f"it has left the symbolic link {link.name}: write the file itself")
    return [str(path.relative_to(folder)) for path in paths if path.is_file()]
