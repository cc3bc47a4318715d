"""The commands for an app, and after them those for the other services of its Compose project."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.links import Link
from idunno.planner.advice.attempts import Attempt, plan_attempt
from idunno.planner.advice.neighbors import Neighbor
from idunno.planner.advice.whole_command import WholeCommand, completed
from idunno.planner.runs.options import OTHER_WORDS


def project_lines(app: WholeCommand, neighbors: Sequence[Neighbor]) -> list[str]:
    """The app's own lines come first, and work alone."""
    if not neighbors:
        return app.lines()
    links = [one.link_from_app for one in neighbors if one.link_from_app]
    lines = [*replace(app, links=_other_guesses(app, links)).lines(), "  # Compose's other services:"]
    cluster = OTHER_WORDS.get()[:2] if OTHER_WORDS.get()[:1] == ("--cluster",) else ()
    token = OTHER_WORDS.set(cluster)  # words such as `--canary 10` are only for the app
    try:
        lines += [line for neighbor in neighbors for line in _command_of(neighbor).lines()]
    finally:
        OTHER_WORDS.reset(token)
    if links and app.options.container:
        flags = [word for link in links for word in ("--link", str(link))]
        lines.append("  " + shlex.join(["idunno", "config", app.options.model, *cluster, *flags]))
    return lines


def _command_of(neighbor: Neighbor) -> WholeCommand:
    attempt = Attempt(neighbor.options)
    with suppress(InvalidArgument, OSError):  # its own deploy reports that
        attempt = plan_attempt(neighbor.options)
    command = completed(attempt)
    return replace(command, links=[*map(str, neighbor.links), *_other_guesses(command, neighbor.links)])


def _other_guesses(command: WholeCommand, declared: Sequence[Link]) -> list[str]:
    """Its links from source code, without those for which Compose knows the deployment."""
    hosts = {link.host for link in declared}
    return [link for link in command.links if link.partition(":")[0] not in hosts]
