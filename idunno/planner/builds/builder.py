"""The service that builds a Dockerfile."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text, some_of
from idunno.models.kinds.ignore_file import IGNORE
from idunno.planner.compose.values import Unreadable
from idunno.planner.projects.apps import ASIDE
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.projects.services import all_services, hardware_of_service, is_compose_file, likeliest
from idunno.planner.starts.hardware import Hardware
from idunno.planner.starts.recipes import Recipe


@dataclass(frozen=True, slots=True)
class Builder:
    """What a project's services say about one Dockerfile."""

    service: Recipe | None
    directory: str | None  # of the build context, if they agree on one
    warnings: tuple[str, ...]


def builder_of(folder: Folder, dockerfile: str, *, is_named: bool) -> Builder:
    """`is_named`: by its path. Then, or for a GPU, a service that plain `up` does not start may
    apply. Raises InvalidArgument."""
    recipes = recipes_in(folder)
    services = [one for one in recipes if one.dockerfile == dockerfile]
    unstarted = [one for one in all_services(folder) if one.dockerfile == dockerfile and not one.is_started]
    optional = likeliest(unstarted, folder.gpus)
    if folder.gpus:
        services = _for_gpus(services) or _for_gpus(optional) or services
    if not is_named:  # an example that builds the project's usual Dockerfile shows a special setup
        optional += [one for one in services if ASIDE.search(one.source)]
        services = [one for one in services if not ASIDE.search(one.source)]
    else:
        services = services or optional
    services = [one for one in services if one.compose and one.is_started] or services
    services = [one for one in services if one.has_ports] or services
    services = [one for one in services if "/" not in one.source] or services
    warnings = list(_unread(folder, dockerfile, recipes))
    if not services:
        warnings += [f"{one.source}: {one.name} is not applied: for that, deploy {dockerfile}" for one in optional[:1]]
        return Builder(None, None, tuple(warnings))
    first, directory = services[0], _context(services)
    if all(_choices(one) == _choices(first) for one in services):
        return Builder(first, directory, tuple(warnings))
    warnings.append(
        f"{first.source}: {len(services)} services ({some_of([one.name for one in services])}) use {dockerfile} in "
        "different ways, so none of them is applied: `--command` sets the server's command"
    )
    return Builder(None, directory, tuple(warnings))


def _for_gpus(services: Sequence[Recipe]) -> list[Recipe]:
    return [one for one in services if hardware_of_service(one) == Hardware.NVIDIA and not ASIDE.search(one.source)]


def origin_of(service: Recipe) -> str:
    """The declaration, for a note."""
    if service.is_started:
        return f"as {service.source} says"
    profile = f" of the profile {service.profiles[0]}" if service.profiles else ""
    return f"as {service.source} says for {service.name}{profile}, which plain `docker compose up` does not start"


def is_built_from(place: Path, dockerfile: str) -> bool:
    """Whether a Compose file directly in this folder names the Dockerfile."""
    for file in (one for one in place.glob("*.y*ml") if is_compose_file(one.name)):
        from idunno.planner.compose.loading import Loader  # YAML's import would slow every deploy

        try:
            services = Loader(place, {}).project([file.name]).services.values()
        except Unreadable:
            if posixpath.dirname(dockerfile) in document_text(file.read_bytes(), "replace"):
                return True  # its plan reports the error
            continue
        if any(one.build and one.build.dockerfile.text == dockerfile for one in services):
            return True
    return False


def _unread(folder: Folder, dockerfile: str, recipes: Sequence[Recipe]) -> Iterator[str]:
    """Warnings on the files that cannot be read. Raises InvalidArgument for valid YAML above the
    Dockerfile, such as with a bad .env: without its command, the image may serve another model."""
    for recipe in (one for one in recipes if one.error):
        if recipe.is_error_fatal and recipe.is_started and posixpath.dirname(recipe.source) in parents(dockerfile):
            raise InvalidArgument(
                f"{folder.root / recipe.source} cannot be applied ({recipe.error}): correct that, or name "
                f"{recipe.source} in {IGNORE}"
            )
        yield f"{recipe.source}: it is not applied, because it cannot be read ({recipe.error})"


def _context(services: Sequence[Recipe]) -> str | None:
    first = services[0]
    if first.build_context is None or any(one.build_context != first.build_context for one in services):
        return None
    directory = joined(first.build_context)
    if directory.startswith(("/", "..", "$")):
        raise InvalidArgument(f"{first.source} builds from {directory}, outside the project: deploy that folder")
    return directory


def _choices(service: Recipe) -> tuple[object, ...]:
    return service.build_target, service.build_arguments, service.entrypoint, service.command
