"""What all processes know of a version that runs in a container."""

from __future__ import annotations

import shlex
from typing import Final

import msgspec

CONTAINERS_SINCE: Final = 9
"""The state machine version that brought them."""
ARGUMENTS: Final = "--"
"""The flag under which the entry point's arguments are recorded, as one line for a shell."""
RELEASE: Final = "--release"
"""A switch, which is recorded with an empty value."""


class Container(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a version's image is started."""

    image: str  # its id: the SHA-256 of its configuration, in hex
    architecture: str  # as images name it: "amd64" or "arm64"
    command: tuple[str, ...] = ()  # it replaces ENTRYPOINT and CMD
    port: int = 0  # of `--port`; 0: the runner finds it
    exposed: tuple[int, ...] = ()  # the TCP ports of EXPOSE
    port_variable: int = 0  # the image's own value of $PORT, or the port of a written Dockerfile's server
    framework: str = ""  # "Gradio" or "Streamlit": it has a page, whose sessions live in one process
    has_hub_cache: bool = False  # its build has downloaded a model of the Hugging Face Hub
    # These two are for the client of the next deploy.
    flags: tuple[tuple[str, str], ...] = ()  # its options with their values; a private build argument has only its name
    fingerprint: str = ""  # of the image's sources, or its id in the engine
    # These are from its service in Compose.
    stop_grace_s: int = 0  # it only raises the stop timeout
    stop_signal: str = ""  # a name or number, which replaces STOPSIGNAL
    has_init: bool = False
    shm_bytes: int = 0  # only for a warning: /dev/shm follows the memory limit
    path_words: tuple[str, ...] = ()  # as in Signature, from the sources of its build
    python: str = ""  # that of a written Dockerfile, which the next build keeps; release 0.7.0 records none


def flag_words(flag: tuple[str, str]) -> tuple[str, ...]:
    """One of `Container.flags`, as on the command line."""
    if flag[0] == RELEASE:
        return (RELEASE,)
    try:
        return (ARGUMENTS, *shlex.split(flag[1])) if flag[0] == ARGUMENTS else flag
    except ValueError:  # an exported record may have been edited
        return flag


def subject_of(flag: tuple[str, str]) -> tuple[str, str]:
    """What one of `Container.flags` sets. A flag replaces an earlier one with the same subject."""
    name, value = flag
    if name in ("--apt", "--build-arg", "--option"):
        return name, value.partition("=")[0]
    return "--command" if name == ARGUMENTS else name, ""


def own_architecture() -> str:
    """This machine's, as images name it."""
    import platform  # it would slow the start of every command

    machine = platform.machine().lower()
    return {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
