# Looks up the passwords of package indexes in the keyring of the node's user.
#
# Why: a keyring runs programs and reads the user's files and sockets, which the sandboxed pip
#      cannot. So the node asks, and pip gets each password in the URL of its index.
# Rule 1: only the operator's configuration decides whether the keyring is asked, and for what.
# Rule 2: nothing that the keyring prints appears in an error, which the deployer would see.
from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from idunno.base.errors import ModelFailed
from idunno.base.os_errors import reason
from idunno.base.tasks import RUN_MODULE, start_process
from idunno.models.requirements.pip_settings import PipSettings

PROVIDER: Final = "PIP_KEYRING_PROVIDER"
COMMANDS: Final = {"subprocess": ("keyring",), "import": (*RUN_MODULE, "keyring")}
"""By provider. With the default, `auto`, a pip that may not prompt asks no keyring either."""
LOOKUP_S: Final = 30.0
"""A backend may fetch a token from its cloud, or wait for a prompt that nobody sees."""


async def with_passwords(settings: PipSettings, variables: Mapping[str, str]) -> PipSettings:
    """`variables`: those of the node. Raises ModelFailed."""
    told = dict(settings.variables)
    if command := COMMANDS.get(told.pop(PROVIDER, "")):
        for name in told.keys() & {"PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL"}:
            told[name] = " ".join([await _with_password(url, command, variables) for url in told[name].split()])
    return settings._replace(variables=told)


async def _with_password(url: str, command: Sequence[str], variables: Mapping[str, str]) -> str:
    parts = urlsplit(url)
    if not parts.username or parts.password is not None:
        return url
    host = parts.netloc.rpartition("@")[2]
    for service in (parts._replace(netloc=host).geturl().rstrip("/") + "/", host):  # in pip's order
        if password := await _output([*command, "get", service, unquote(parts.username)], variables):
            return parts._replace(netloc=f"{parts.username}:{quote(password, safe='')}@{host}").geturl()
    return url


async def _output(command: Sequence[str], variables: Mapping[str, str]) -> bytes:
    """Empty if the command fails, as it does for an unknown service."""
    try:
        process = await start_process(
            *command, env={**variables, "PYTHONIOENCODING": "utf-8"}, stdin=asyncio.subprocess.DEVNULL
        )
    except OSError as error:
        raise ModelFailed(
            f"the worker's pip has a keyring-provider, but `keyring` cannot be run ({reason(error)}): "
            "install it on the node's PATH"
        ) from error
    try:
        async with asyncio.timeout(LOOKUP_S):
            printed, _ = await process.communicate()
    except TimeoutError:
        raise ModelFailed(
            f"the worker's keyring did not respond within {LOOKUP_S:g} s: unlock it, or use .netrc"
        ) from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):  # it ended just now
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    return b"" if process.returncode else printed.rstrip(b"\n")
