# Runs the node of a directory in the foreground. Most modules are loaded only
# when `run` is called.
from __future__ import annotations

from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from idunno.base.errors import Conflict, Unavailable
from idunno.base.garbage import lasting


def run_async[T](work: Coroutine[Any, Any, T]) -> T:
    """Run `work` on uvloop if it is installed, otherwise on asyncio's own loop."""
    import asyncio  # not at the top: it is a fifth of what `run` loads, with garbage collection off

    try:
        import uvloop
    except ImportError:
        return asyncio.run(work)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(work)


def run(
    directory: Path, seed: str | None = None, *, verbose: bool = False, quiet: bool = False, attended: bool = False
) -> int:
    """Run the node of `directory` until SIGINT or SIGTERM. Returns the exit status.

    It prints its state unless `quiet`. `attended`: it also stops when standard input is closed.
    """
    with lasting():
        from idunno.node.directory.config import load_config, parse_address
        from idunno.node.directory.identity import check_settled, load_identity
        from idunno.node.directory.lost_address import lost_address
        from idunno.node.members.self_fencing import has_left, left_message
        from idunno.node.process import run_node
        from idunno.node.services.announcements import silent, to_terminal
        from idunno.node.system.capabilities import confine_capabilities
        from idunno.node.system.python import check_python

    check_python()
    confine_capabilities()
    if seed is not None:
        parse_address(seed)
    check_settled(directory)
    config = load_config(directory)
    identity = load_identity(directory)
    if has_left(directory):
        raise Conflict(left_message(config.name, identity.cluster, directory))
    if lost := lost_address(directory, config):
        raise Unavailable(f"{lost.text}: {lost.next}")
    say = silent if quiet else to_terminal
    return run_async(run_node(directory, config, identity, seed, verbose=verbose, say=say, attended=attended))
