"""The other HTTP services that a Compose project builds, and the links between its services."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from idunno.models.hosted.links import Link, links_in
from idunno.planner.advice.attempts import Attempt
from idunno.planner.projects.commands import commands_of
from idunno.planner.projects.folder import Folder, joined
from idunno.planner.projects.services import applied_services, folder_for
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Recipe

NEIGHBORS_MAX: Final = 3
"""Each one is planned too."""
SEARCHED_FILES_MAX: Final = 200
_NOT_HTTP: Final = (22, 1883, 3306, 5432, 5672, 6379, 9092, 11211, 27017, 50051)
"""The usual ports of SSH, databases, brokers and gRPC."""


@dataclass(frozen=True, slots=True)
class Neighbor:
    """Another service, as a deployment of its own."""

    options: ProjectOptions
    links: Sequence[Link]  # by which it calls the others
    link_from_app: Link | None


def neighbors_of(attempt: Attempt) -> list[Neighbor]:
    """Those that the app has no link to yet. Raises InvalidArgument, OSError."""
    options = attempt.options
    if attempt.build is None and not (attempt.found and attempt.found.modules and os.path.isdir(options.path)):
        return []
    folder = attempt.build.project.folder if attempt.build else folder_for(options.folder, options)
    if (app := _service_of(attempt, folder)) is None:
        return []
    linked = {link.host for link in links_in(options.config.links)}
    others = [one for one in _other_servers(folder, app) if one.name.lower() not in linked][:NEIGHBORS_MAX]
    names = {app.name: options.model} | {one.name: _deployment(options.model, app, one) for one in others}

    def link(caller: Recipe, callee: Recipe) -> Link | None:
        port = _called_port(folder, caller, callee) if caller is not callee else 0
        return Link(callee.name.lower(), names[callee.name], port) if port else None

    neighbors = []
    for other in others:
        own = ProjectOptions(model=names[other.name], path=str(folder.root / other.dockerfile), container=True)
        links = [found for callee in (app, *others) if (found := link(other, callee))]
        neighbors.append(Neighbor(own, links, link(app, other)))
    return neighbors


def _service_of(attempt: Attempt, folder: Folder) -> Recipe | None:
    if attempt.build is not None:
        return attempt.build.project.service
    modules = attempt.found.modules if attempt.found else ()
    for service in applied_services(folder):
        if any(command.file in modules for command in commands_of(folder, service, attempt.options.variables)):
            return service
    return None


def _other_servers(folder: Folder, app: Recipe) -> Iterator[Recipe]:
    """Those that the path of their Dockerfile selects."""
    built = [one for one in applied_services(folder) if one.source == app.source and one.dockerfile in folder.files]
    servers = [one for one in built if one.name != app.name and (_http_port(one) or _called_port(folder, app, one))]
    dockerfiles = [app.dockerfile, *(one.dockerfile for one in servers)]
    return (one for one in servers if dockerfiles.count(one.dockerfile) == 1)


def _http_port(service: Recipe) -> int:
    return next((port for port in service.ports if port not in _NOT_HTTP), 0)


def _called_port(folder: Folder, caller: Recipe, callee: Recipe) -> int:
    """By a URL in its variables, command or files, or else by `depends_on`; 0 if it calls none."""
    url = re.compile(rf"http://{re.escape(callee.name)}(?::([1-9][0-9]{{0,4}}))?(?![\w.-])")
    for text in _texts(folder, caller):
        if found := url.search(text):
            return int(found[1] or _http_port(callee) or 80)
    return _http_port(callee) if caller.compose and callee.name in caller.compose.depends_on else 0


def _texts(folder: Folder, service: Recipe) -> Iterator[str]:
    yield from (*service.env.values(), *service.command)
    if context := joined(service.build_context or ""):  # the top folder has the others' files too
        files = [name for name in folder.files if name.startswith(f"{context}/") and name.endswith((".py", ".conf"))]
        yield from map(folder.text, files[:SEARCHED_FILES_MAX])


def _deployment(model: str, app: Recipe, other: Recipe) -> str:
    """Beside shop or shop-api, the service `page` becomes shop-page."""
    if model == app.name:
        return other.name
    return f"{model.removesuffix(f'-{app.name}')}-{other.name}"
