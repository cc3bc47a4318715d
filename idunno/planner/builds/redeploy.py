"""Gives a redeploy the options that say how the serving app is built and started (decision 85)."""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Entry, GivenOptions
from idunno.models.known.credentials import redacted
from idunno.planner.builds.choosing import own_build
from idunno.planner.builds.moving import is_started
from idunno.planner.builds.own_build import OwnBuild
from idunno.planner.builds.places import implies_container, is_image
from idunno.planner.builds.switching import for_new_device, is_for_former_device
from idunno.planner.projects import apps
from idunno.planner.projects.find import root_of
from idunno.planner.projects.folder import Folder
from idunno.planner.projects.services import folder_for
from idunno.planner.runs.options import ProjectOptions, may_be_copied, recorded_options


def kept_options(options: ProjectOptions, old: Entry, files: Collection[str], *, in_container: bool) -> ProjectOptions:
    """`options`, with what they leave open from the serving version, which has `old` and `files`.
    A model and an exported version get nothing. Raises InvalidArgument, OSError."""
    path = Path(options.path)
    if (path / ENTRY).is_file():
        return options
    if in_container:
        return _of_container(options, old) if path.is_dir() or implies_container(options.path) else options
    return _of_sandbox(options, old, files) if path.is_dir() or (path.is_file() and path.suffix == ".py") else options


def with_foreign_code(given: ProjectOptions, kept: ProjectOptions, *, is_from_peer: bool) -> ProjectOptions:
    """`kept`, marked if it has another user's command or any arguments. Those are code, so they
    must not get the deployer's rights, secrets, ports or machine unseen. Raises InvalidArgument."""
    keeps_command = (kept.command, kept.arguments) != (given.command, given.arguments)
    keeps_factory = kept.web != given.web and "(" in kept.web.removesuffix("()")
    keeps_build_args = kept.build_args != given.build_args
    if not (keeps_command or keeps_factory or keeps_build_args):
        return kept
    runs_here = given.fetches or keeps_build_args
    if not is_from_peer or given.access or given.env_file or runs_here:
        raise InvalidArgument(
            f"another user may have chosen how {kept.model} starts or is built, which would run with your rights: add "
            f"`--reset-options`, or if you agree, give it yourself\n\n{kept.deploy_command()}"
        )
    return replace(kept, has_foreign_code=True)


def replaced_copy_note(given: ProjectOptions, kept: ProjectOptions, old: Entry) -> str:
    """Names the command that `--release` drops, since its author may have added steps; else ""."""
    recorded = recorded_options(old.launch.container)
    if kept.command or not _ends_command(recorded, given):
        return ""
    return f"`--release` replaces `{redacted(shlex.join(['--command', recorded.command]))}`"


def _ends_command(recorded: ProjectOptions, options: ProjectOptions) -> bool:
    """The first `--release` takes the place of a command that was copied from the Procfile."""
    return bool(options.release) and not recorded.release and may_be_copied(recorded.command)


def _of_sandbox(options: ProjectOptions, old: Entry, files: Collection[str]) -> ProjectOptions:
    path, given = Path(options.path), old.given or GivenOptions()
    folder = folder_for(root_of(path), options)
    every = apps.apps_in(folder, options.variables)
    if path.is_dir():
        web = given.web if old.given else _unrecorded_web(folder, every, old, files)
        if not options.web and old.entry in folder.files:
            _check_app_is_found(folder, every, old.entry, web)
    else:
        module = Path(os.path.relpath(path, folder.root)).as_posix()
        every = [app for app in every if app.file == module]
        web = given.web if module == old.entry and ":" in given.web else ""
    if not (options.web or every or (web and apps.named(folder, every, web))):
        return options
    options = replace(options, web=options.web or web, route=options.route or old.launch.route, prefers_app=True)
    options = replace(options, relax=options.relax or given.relax, python=options.python or given.python)
    return with_packages(options, given, folder.root)


def _check_app_is_found(folder: Folder, every: list[apps.App], entry: str, web: str) -> None:
    """Raises InvalidArgument if a fault hides the app of the file `entry`. Another app, or the
    model beside it, would serve in its place."""
    if apps.named(folder, every, web) if web else any(app.file == entry for app in every):
        return
    for name in (entry, *folder.imported(entry)[0]):
        if name in folder.invalid:
            raise InvalidArgument(f"{folder.root / name} does not parse ({folder.invalid[name]}): correct it")
    if not every:
        raise InvalidArgument(
            f"the web app in {folder.root / entry} is no longer found: name it with `--web MODULE:NAME`, or to serve "
            "only a model, deploy the model's file"
        )


def _unrecorded_web(folder: Folder, every: list[apps.App], old: Entry, files: Collection[str]) -> str:
    """The `--web` of a version that records none: its app, unless that or a new one is found."""
    web = str(apps.App(old.entry, old.launch.app.partition(":")[2]))
    likely = apps.likeliest(folder, every)
    if not old.entry or list(map(str, likely)) == [web] or not apps.named(folder, every, web):
        return ""
    return web if len(likely) != 1 or likely[0].file in files else ""


def _of_container(options: ProjectOptions, old: Entry) -> ProjectOptions:
    given = old.given or GivenOptions()
    recorded = recorded_options(old.launch.container)
    options = replace(options.with_engine_of(recorded), port=options.port or recorded.port)
    if not options.choices.task:
        options = replace(options, route=options.route or old.launch.route)
    if not (options.command or options.arguments or options.web):
        command = "" if _ends_command(recorded, options) else recorded.command
        options = replace(options, command=command, arguments=recorded.arguments)
    if is_image(options.path):
        return options
    if options.release is None:
        options = replace(options, release=recorded.release)
    if not os.path.isdir(options.path):
        return _with_build_inputs(options, recorded)
    options = replace(options, container=True)
    if given.dockerfile and not is_for_former_device(options, given.dockerfile):
        dockerfile = _kept_file(options, options.folder, given.dockerfile, "deploy a Dockerfile by its path")
        return _with_build_inputs(replace(options, path=str(dockerfile)), recorded)
    if (build := own_build(options.folder, options)).dockerfile:  # it replaces the other options
        if old.launch.container and given.web and not (options.web or options.command or options.arguments):
            _check_starts_app(build, replace(options, web=given.web))
        return _with_build_inputs(options, recorded)
    return replace(
        with_packages(options, given, options.folder),
        web=options.web or ("" if options.command else given.web),
        python=options.python or recorded.python or given.python,
        apt=options.apt or recorded.apt,
    )


def _with_build_inputs(options: ProjectOptions, recorded: ProjectOptions) -> ProjectOptions:
    """A private argument comes from the environment again; `with_foreign_code` guards that."""
    recorded = for_new_device(options, recorded)
    build_args = {**recorded.build_args, **options.build_args}
    for name, value in build_args.items():
        if value is None and name not in options.build_args and name not in os.environ:
            raise InvalidArgument(
                f"{options.model} was built with a private `--build-arg {name}`, whose value is not stored: set that "
                "variable, or give the option again"
            )
    return replace(options, target=options.target or recorded.target, build_args=build_args)


def _check_starts_app(build: OwnBuild, options: ProjectOptions) -> None:
    """Raises InvalidArgument, since a new Dockerfile may be for another app in the same folder."""
    if not is_started(build.folder, build.dockerfile, options):
        raise InvalidArgument(
            f"{options.model} serves {options.web}, which {build.dockerfile} does not seem to start: start that app "
            f"with `--command`, or deploy {options.folder / build.dockerfile} to serve what it starts"
        )


def with_packages(options: ProjectOptions, given: GivenOptions, root: Path) -> ProjectOptions:
    if options.requirements:  # another list has other groups
        return options
    file = _kept_file(options, root, given.requirements, "give `--requirements`") if given.requirements else None
    return replace(
        options, requirements=file, groups=options.groups or given.groups, extras=options.extras or given.extras
    )


def _kept_file(options: ProjectOptions, root: Path, name: str, how: str) -> Path:
    """The file in `root` with the recorded `name`, which may be relative to a folder above, such as
    a Compose file's. Another user may have recorded it, so it must not lead out of `root`."""
    real_root = root.resolve()
    for file in (start / name for start in (real_root, *real_root.parents)):
        if file.resolve().is_relative_to(real_root) and file.is_file():
            return root / os.path.relpath(file, real_root)
    raise InvalidArgument(
        f"{options.model} was deployed with {name}, which is not in {root}/: {how}, or add `--reset-options` and the "
        "options that you still want"
    )
