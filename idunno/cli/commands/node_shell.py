# Runs a node for as long as the user is in its shell (`idunno node run
# --shell`).
#
# Rule: the node is a process of its own, so that Ctrl-C ends a command and not the node. The node
#       stops when this process ends, and the shell ends when the node does.
from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click

from idunno.base.errors import IdunnoError, InvalidArgument, Unavailable
from idunno.cli.common.options import Settings
from idunno.cli.common.places import home_directory
from idunno.cli.common.running import note
from idunno.cli.common.shell import interact
from idunno.node.services import announcements

START_S: Final = 30.0
"""How long to wait for the node's first response. If replaying a long log takes longer, the prompt
appears first."""
LATE_S: Final = 5.0
"""A node that takes this much longer to stop than its settings allow is killed."""
POLL_S: Final = 0.1


def let_commands_find(directory: Path) -> None:
    """Record this node for the commands in the user's other terminals. Raises IdunnoError."""
    from idunno.client.connection.locate import export_line, remember_node
    from idunno.node.directory.identity import load_identity

    node = load_identity(directory).node
    try:
        remember_node(home_directory(), node, directory)
    except (OSError, InvalidArgument) as error:
        note(f"other commands find this node only after `{export_line(directory)}`: {error}")


def run_with_shell(directory: Path, seed: str | None, root: click.Group) -> int:
    """Run the node of `directory` until the user leaves its shell, or the node ends.

    Returns the shell's exit status. Raises IdunnoError.
    """
    from idunno.node.admin.background import spawn
    from idunno.node.app_stops import kills_at_stop
    from idunno.node.directory.config import load_config
    from idunno.node.directory.identity import DirectoryLock, load_identity
    from idunno.node.members.self_fencing import has_left, left_message

    identity, config = load_identity(directory), load_config(directory)
    free = DirectoryLock(directory)
    free.take()  # otherwise a process that runs this node already would respond for the new one
    free.release()
    process = spawn(directory, *(["--seed", seed] if seed is not None else []), attended=True)
    say: Callable[[str], None] = note
    try:
        responds = _until_it_responds(directory, process)
        about = f"node {config.name} {'is running' if responds else 'is still starting'} at {config.address}"
        note(f"{about}, member of cluster {identity.cluster[:8]}, data in {directory}")
        note("This is its shell: leaving it stops the node.")
        of_this_node = Settings(json=False, cluster=str(directory), timeout_s=None)
        status = interact(root, of_this_node, must_end=lambda: process.poll() is not None)
        if has_left(directory):
            note(left_message(config.name, identity.cluster, directory))
            say = announcements.silent  # it would say "its membership stays", which is false now
        elif process.poll() == 0:
            note(announcements.stopped(config.name))
        else:
            _check(directory, process)
        return status
    finally:
        _stop(config.name, process, say, config.stop_s)
        for line in kills_at_stop(directory):
            note(f"warning: {line}")


def _until_it_responds(directory: Path, process: subprocess.Popen[bytes]) -> bool:
    """Whether the node responds within START_S. Raises Unavailable if it has ended."""
    from idunno.node.admin.readiness import view_of
    from idunno.node.run import run_async

    end_s = time.monotonic() + START_S
    while time.monotonic() < end_s:
        _check(directory, process)
        if not isinstance(run_async(view_of(directory)), IdunnoError):
            return True
        time.sleep(POLL_S)
    return False


def _check(directory: Path, process: subprocess.Popen[bytes]) -> None:
    """Raises Unavailable if the node has ended."""
    from idunno.node.admin.background import last_output
    from idunno.node.directory.holder import EXIT_AND_RESTART

    status = process.poll()
    if status is None:
        return
    again = f"start it again with `idunno node run --shell --dir {shlex.quote(str(directory))}`"
    if status < 0:
        raise Unavailable(f"the node was killed by signal {-status}; its data and its membership are kept: {again}")
    if status == EXIT_AND_RESTART:
        raise Unavailable(f"the node was asked to exit: {again}")
    raise Unavailable(last_output(directory).removeprefix("error: "))


def _stop(name: str, process: subprocess.Popen[bytes], say: Callable[[str], None], stop_s: float) -> None:
    assert process.stdin is not None
    process.stdin.close()
    if process.poll() is not None:
        return
    say(announcements.stopping(name))
    try:
        process.wait(stop_s + LATE_S)
        say(announcements.stopped(name))
    except subprocess.TimeoutExpired, KeyboardInterrupt:
        process.kill()
        process.wait()
        say(f"node {name} was killed; its data and its membership stay")
