"""Tries a card in a container, by way of runner/container_trial.py."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from idunno.base.os_errors import reason
from idunno.base.tasks import kill_process, start_process
from idunno.base.text import one_line
from idunno.features.gpus.api import CONTAINER_TRIAL_S
from idunno.features.gpus.core.steps import ContainerTrial, Step
from idunno.features.gpus.service.discovery import EXIT_S
from idunno.ipc.spawn import child_environment, ending
from idunno.models.hosted.devices import Gpu
from idunno.sandbox.host.sandboxes import Sandboxes


async def why_no_containers(setting: str) -> str:
    """With the fix; "" if only a trial can tell. `setting`: `containers` of node.toml."""
    from idunno.sandbox.containers.requirements import why_not, why_old_podman  # it would slow the node's start

    if setting == "off":
        return 'its node.toml sets containers = "off"'
    return await asyncio.to_thread(lambda: why_not() or why_old_podman())


async def try_in_container(gpu: Gpu, sandboxes: Sandboxes, held: Sequence[int]) -> ContainerTrial:
    """`held`: as in CardPlan. Cancelling it ends the container."""
    scratch = sandboxes.podman.new_scratch()
    try:
        return await _ask_child(gpu, scratch, held)
    except OSError as error:
        return ContainerTrial(Step.CONTAINER, f"no process can be started: {reason(error)}")
    finally:
        await sandboxes.podman.remove(scratch)


async def _ask_child(gpu: Gpu, scratch: str, held: Sequence[int]) -> ContainerTrial:
    from idunno.sandbox.containers.podman import helper_variables

    child = await start_process(
        *(sys.executable, "-P", "-m", "idunno.features.gpus.runner.container_trial"),
        *(str(os.getpid()), scratch, msgspec.json.encode(gpu).decode(), *map(str, held)),
        pass_fds=held,
        stdin=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env=child_environment(os.environ) | helper_variables(),
    )
    assert child.stdout is not None
    trial = ContainerTrial()
    try:
        async with asyncio.timeout(CONTAINER_TRIAL_S):
            async for line in child.stdout:
                trial = msgspec.json.decode(line, type=ContainerTrial)
            _, printed = await child.communicate()
    except TimeoutError:
        return replace(trial, error=f"it did not finish within {CONTAINER_TRIAL_S:g} s: see `dmesg`")
    finally:
        kill_process(child)
        await asyncio.wait([asyncio.ensure_future(child.wait())], timeout=EXIT_S)
    if child.returncode:
        last_lines = one_line(printed[-300:].decode(errors="replace"))
        return replace(trial, error=f"the trial ended with {ending(child.returncode)}. {last_lines}".strip())
    return trial
