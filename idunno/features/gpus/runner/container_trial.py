"""The process that starts the driver in a container, with a deployment's enclosure and options.

It prints a ContainerTrial before each step, and one with the outcome.
"""

from __future__ import annotations

import io
import json
import os
import sys
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.features.gpus.core.steps import ContainerTrial, Step
from idunno.features.gpus.runner import libcuda, probe_files
from idunno.ipc.parent import die_with
from idunno.models.hosted.devices import CUDA, Gpu
from idunno.sandbox.cards.cdi import plan_for
from idunno.sandbox.containers import creation
from idunno.sandbox.containers.enclosure import Enclosure
from idunno.sandbox.containers.network import Network
from idunno.sandbox.containers.users import Users, new_users

IMAGE: Final = "localhost/empty"
_EMPTY_FILES: Final = ("etc/ld.so.cache", "etc/ld.so.conf")
"""NVIDIA's hook renews the linker's cache only in an image that has one."""


def _steps(gpu: Gpu, held: Sequence[int], users: Users, scratch: str) -> Iterator[ContainerTrial]:
    """Raises OSError for the step that it has yielded last."""
    yield ContainerTrial(Step.CDI_FILE)
    cards = plan_for([gpu])._replace(held=held)
    hooks = [" ".join(hook.get("args", ())[:2]) or hook["path"] for hook in cards.edits["hooks"]]
    facts = {"CDI file": f"{len(cards.edits['mounts'])} mounts; hooks: {', '.join(dict.fromkeys(hooks)) or 'none'}"}
    yield ContainerTrial(Step.CONTAINER, facts=facts)
    with creation.enclosure_for(users, scratch, cards=cards) as enclosure:
        facts["engine"] = enclosure.podman("--version").strip()
        yield ContainerTrial(Step.CONTAINER, facts=facts)
        _create(enclosure, scratch)
        readable, writable = os.pipe()
        podman = enclosure.begin_podman("start", creation.NAME, output=writable)
        os.close(writable)
        with open(readable, "rb") as output:
            if podman.wait():
                raise OSError(creation.why_not_started(output.read()))
            yield ContainerTrial(Step.DRIVER, facts=facts)
            printed = output.read().decode(errors="replace")
        status = creation.exit_status(enclosure)
    results = [line.removeprefix(libcuda.MARK) for line in printed.splitlines() if line.startswith(libcuda.MARK)]
    if status == libcuda.NOT_LOADED:
        yield ContainerTrial(Step.LIBRARY, facts=facts)
    if status:
        raise OSError(
            results[0] if results else f"it ended with exit status {status}: {' '.join(printed[-300:].split())}"
        )
    if others := {f"{CUDA}:{card}" for card in json.loads(results[0])} - {gpu.device.id}:  # cuInit needs one
        raise OSError(f"the container must see only this card, but sees {', '.join(sorted(others))}")


def _create(enclosure: Enclosure, scratch: str) -> None:
    Network(enclosure.namespace("net"))
    probe_files.copy_to(Path(scratch, "probe"))
    enclosure.podman("import", "--quiet", "-", IMAGE, given=_image())
    options = creation.run_options(enclosure, probe_files.VARIABLES, probe_files.COMMAND, has_ports=False)
    enclosure.podman("create", *options, f"--volume={creation.SCRATCH}/probe:{probe_files.FOLDER}:ro", IMAGE)


def _image() -> bytes:
    with io.BytesIO() as content:
        with tarfile.open(fileobj=content, mode="w") as archive:
            for name in _EMPTY_FILES:
                archive.addfile(tarfile.TarInfo(name))
        return content.getvalue()


def _report(trial: ContainerTrial) -> None:
    os.write(1, msgspec.json.encode(trial) + b"\n")


def main() -> None:
    parent, scratch, gpu, *held = sys.argv[1:]
    trial = ContainerTrial(Step.CONTAINER)
    try:
        users = new_users()
        die_with(int(parent))
        for trial in _steps(msgspec.json.decode(gpu, type=Gpu), list(map(int, held)), users, scratch):
            _report(trial)
    except OSError as error:
        _report(replace(trial, error=str(error)))


if __name__ == "__main__":
    main()
