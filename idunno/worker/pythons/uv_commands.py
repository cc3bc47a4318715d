# Has uv find or download an interpreter.
#
# Rule 1: these programs run outside the sandbox. So they get only the node's variables and the name
#         of a supported Python, and run where no project's files lie.
from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.os_errors import reason
from idunno.base.tasks import start_process
from idunno.base.text import one_line
from idunno.ipc.spawn import ending
from idunno.models.known.credentials import redacted
from idunno.sandbox.host.environment import Interpreter
from idunno.worker.storage.stored_files import on_disk

FIND_S: Final = 60.0
DOWNLOAD_S: Final = 900.0
"""Enough for 35 MB at 40 KB/s."""
ERROR_CHARACTERS_MAX: Final = 300
_DESCRIBE: Final = """
import ctypes, json, os, platform, ssl, sys, zlib
print(json.dumps([platform.python_version(), os.path.realpath(sys.executable), sys.base_prefix]))
"""
"""A minimal installation, or one built without headers, lacks some of these modules."""


def uv_program() -> str:
    """Raises ModelFailed."""
    import uv

    try:
        return uv.find_uv_bin()
    except FileNotFoundError as error:
        raise ModelFailed("the program uv is missing: install idunno again") from error


async def find(version: str, variables: Mapping[str, str]) -> Interpreter:
    """One that is installed on this machine. Raises ModelFailed."""
    # pyenv's shims fail for all versions but the selected ones.
    pyenv = Path(variables.get("PYENV_ROOT") or Path(variables.get("HOME", "/"), ".pyenv"), "versions")
    of_pyenv = await on_disk(lambda: sorted(map(str, pyenv.glob(f"{version}.*/bin"))))
    path = os.pathsep.join([variables.get("PATH", os.defpath), *of_pyenv])
    command = (uv_program(), "python", "find", "--system", "--no-project", "--no-cache", f"cpython@{version}")
    return await described((await _output(command, {**variables, "PATH": path}, FIND_S)).strip(), variables)


async def download(version: str, folder: Path, variables: Mapping[str, str]) -> Path:
    """Returns the installation, which is in the empty `folder`. Raises ModelFailed."""
    options = ("--no-bin", "--compile-bytecode", "--no-progress", f"--cache-dir={folder}/cache")
    command = (uv_program(), "python", "install", *options, f"--install-dir={folder}/pythons", f"cpython@{version}")
    await _output(command, variables, DOWNLOAD_S)
    if found := await on_disk(lambda: list(folder.glob(f"pythons/cpython-{version}.*"))):
        return found[0]
    raise ModelFailed("uv has left no interpreter")


async def described(program: str, variables: Mapping[str, str]) -> Interpreter:
    """Raises ModelFailed if it does not work."""
    return Interpreter(*json.loads(await _output((program, "-I", "-S", "-c", _DESCRIBE), variables, FIND_S)))


async def _output(command: tuple[str, ...], variables: Mapping[str, str], timeout_s: float) -> str:
    name = os.path.basename(command[0])
    try:
        process = await start_process(*command, stderr=asyncio.subprocess.PIPE, env=dict(variables), cwd="/")
    except OSError as error:
        raise ModelFailed(f"{name} does not start: {reason(error)}") from error
    try:
        async with asyncio.timeout(timeout_s):
            output, errors = await process.communicate(b"")
    except TimeoutError:
        raise ModelFailed(f"{name} did not finish within {timeout_s:g} s") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):  # it ended just now
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    if process.returncode:
        said = one_line(redacted(errors.decode(errors="replace")))[-ERROR_CHARACTERS_MAX:]
        raise ModelFailed(f"{name}: {said or ending(process.returncode)}")
    return output.decode(errors="surrogateescape")
