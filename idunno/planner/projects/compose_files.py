"""The services of all Compose files in a project's folder, as recipes."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from idunno.base.text import one_line
from idunno.planner.compose.conflicts import env_file_conflicts
from idunno.planner.compose.inputs import Inputs
from idunno.planner.compose.loading import MAIN_FILES, OVERRIDE_FILES, Loader, Project
from idunno.planner.compose.merging import Mount
from idunno.planner.compose.services import Service, is_unset
from idunno.planner.compose.values import InvalidYaml, Origin, Unreadable, Use, Value
from idunno.planner.projects.folder import Folder
from idunno.planner.starts.private_values import build_arguments
from idunno.planner.starts.recipes import Recipe

FILES_MAX: Final = 50


def read_services(folder: Folder, files: Sequence[str], inputs: Inputs) -> list[Recipe]:
    """`files`: the folder's Compose files. An unreadable one gives a recipe with its error."""
    recipes: list[Recipe] = []
    read: set[str] = set()
    files = sorted(files, key=lambda name: (name.count("/"), name))
    for directory in dict.fromkeys(map(posixpath.dirname, files[:FILES_MAX])):
        own = [name for name in files[:FILES_MAX] if posixpath.dirname(name) == directory and name not in read]
        if own:  # else a project above includes them
            recipes += _of_directory(folder, own, inputs, read)
    if len(files) > FILES_MAX:
        recipes.append(Recipe(files[FILES_MAX], "platform", error=f"only {FILES_MAX} Compose files are read"))
    return recipes


def _of_directory(folder: Folder, files: Sequence[str], inputs: Inputs, read: set[str]) -> Iterator[Recipe]:
    """The services of plain `up`, and then those of each variant, such as compose.cpu.yaml."""
    directory = posixpath.dirname(files[0])
    try:
        main = _load(folder, inputs, directory)
    except Unreadable as error:
        source = min(files, key=lambda name: posixpath.basename(name) not in MAIN_FILES)
        yield Recipe(source, "platform", error=one_line(str(error)), is_error_fatal=not isinstance(error, InvalidYaml))
        return
    read.update(main.parts)
    for service in main.services.values():
        yield _recipe(folder, main.files[0], main, service)
    for file in files:
        if file not in main.parts and posixpath.basename(file) not in (*MAIN_FILES, *OVERRIDE_FILES):
            yield from (
                replace(one, is_started=False, is_variant=True) for one in _of_variant(folder, file, main, inputs)
            )


def _of_variant(folder: Folder, file: str, main: Project, inputs: Inputs) -> list[Recipe]:
    try:
        project = alone = _load(folder, inputs, files=[file])
        if main.files and not all(one.build or one.image.text for one in alone.services.values()):
            project = _load(folder, inputs, files=[main.files[0], file])
    except Unreadable as error:
        return [Recipe(file, "platform", error=one_line(str(error)))]
    return [_recipe(folder, file, project, project.services[name]) for name in alone.services]


def _load(folder: Folder, inputs: Inputs, directory: str = "", files: Sequence[str] = ()) -> Project:
    loader = Loader(folder.root, inputs.variables, inputs.deferred, inputs.env_file)
    project = loader.project(files) if files else loader.default_project(directory, folder.files)
    if any(Use("PORT", Origin.UNSET) in one.command.uses for one in project.services.values()):
        return _load(folder, replace(inputs, deferred=(*inputs.deferred, "PORT")), directory, files)  # workers set it
    services = dict(project.services)
    for name, service in services.items():
        files = [os.path.realpath(folder.root / one.text) for one in service.env_files]
        if len(files) > 1 and inputs.env_file in files:  # `--env-file` can name only one of them
            given = {
                variable: Value.of_variable(variable, value.text, Origin.GIVEN_FILE, value.uses_of(Origin.SHELL))
                for variable, value in loader.env_file_variables(service).items()
            }
            services[name] = replace(service, environment={**given, **service.environment})
        if inputs.env_file:
            conflicts = env_file_conflicts(folder.root, posixpath.dirname(project.files[0]), service, inputs)
            services[name] = replace(services[name], conflicts=tuple(conflicts))
    return replace(project, services=services)


def _recipe(folder: Folder, source: str, project: Project, service: Service) -> Recipe:
    recipe = Recipe(
        source,
        "service",
        name=service.name,
        command=service.command.shown,
        entrypoint=service.entrypoint.shown,
        env={name: value.shown for name, value in service.environment.items() if not is_unset(value)},
        env_files=[_name(folder, one) for one in service.env_files],
        workdir=posixpath.join("/", service.working_dir.shown),
        image=service.image.shown,
        ports=service.ports,
        has_ports=bool(service.definition.get("ports") or service.definition.get("expose")),
        volumes=[_volume(source, mount) for mount in service.mounts if not mount.is_temporary],
        run_settings={
            key: value.text if isinstance(value, Value) else "" for key, value in service.run_settings.items()
        },
        is_started=service.name in project.started,
        profiles=[one.shown for one in service.profiles],
        other_services=[
            name for name in dict.fromkeys([*project.started, *service.depends_on]) if name != service.name
        ],
        compose=service,
    )
    if service.build is None:
        return replace(recipe, base=recipe.image)
    dockerfile = _name(folder, service.build.dockerfile)
    return replace(
        recipe,
        dockerfile=dockerfile,
        build_context=_name(folder, service.build.context),
        build_target=_stage(folder, dockerfile, service.build.target),
        build_arguments={name: value.shown for name, value in build_arguments(service).items()},
    )


def _name(folder: Folder, path: Value) -> str:
    """A variable may select a file or folder of the project, whose name is no secret."""
    return path.text if folder.is_readable(path.text) or path.text in (".", *folder.folders) else path.shown


def _stage(folder: Folder, dockerfile: str, target: Value) -> str:
    """Nor is the name of a stage."""
    text = folder.text(dockerfile) if dockerfile in folder.files else ""
    return target.text if target.text.lower() in re.findall(r"\sas\s+(\S+)", text.lower()) else target.shown


def _volume(source: str, mount: Mount) -> str:
    """As `[ORIGIN:]TARGET[:ro]` in the file `source`."""
    origin = mount.source
    if origin.startswith(".") and (directory := posixpath.dirname(source)):
        origin = posixpath.relpath(origin, directory)
        origin = origin if origin.startswith(".") else f"./{origin}"
    if mount.is_read_only:
        return f"{origin}:{mount.target}:ro"
    return f"{origin}:{mount.target}" if origin else mount.target
