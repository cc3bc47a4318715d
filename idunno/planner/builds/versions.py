"""Makes the files of a container version from its plan and its image."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding
from idunno.models.hosted.containers import (
    ARGUMENTS,
    RELEASE,
    Container,
    own_architecture,
    subject_of,
)
from idunno.models.hosted.web import WEB
from idunno.models.images.image import SavedImage
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY, made_file
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.launch import Launch, Start
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.upstream import engine_of
from idunno.models.known.credential_files import ENV_FILE, ENV_TEMPLATE
from idunno.models.known.credentials import redacted
from idunno.planner.builds.build import Build
from idunno.planner.builds.launches import ContainerStart, expected_config
from idunno.planner.builds.plans import ContainerPlan
from idunno.planner.needs.route_words import route_words
from idunno.planner.projects.differences import left_out_env_file
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import names_in
from idunno.planner.stored_findings import stored_findings


def container_version(plan: ContainerPlan, image: SavedImage | None, fingerprint: str = "") -> FoundModel:
    """`image`: None in a dry run. `fingerprint`: as in Container. Raises InvalidArgument."""
    build, options = plan.build, plan.options
    config = image.config if image else expected_config(build)
    start = ContainerStart(config, build, options)
    settings = (plan.exported.container if plan.exported else None) or start.settings
    expected_port = build.written.port if build and build.written else ""
    container = Container(
        image=image.id if image else "",
        architecture=image.architecture if image else own_architecture(),
        command=start.replacement,
        port=options.port,
        exposed=tuple(sorted(filter(None, map(_tcp_port, config.exposed_ports or ())))),
        port_variable=_tcp_port(start.variables.get("PORT", expected_port)),
        framework=start.session_framework(),
        has_hub_cache=image is not None and image.has_hub_cache,
        flags=recorded_flags(plan),
        fingerprint=fingerprint,
        stop_grace_s=settings.stop_grace_s,
        stop_signal=settings.stop_signal,
        has_init=settings.has_init,
        shm_bytes=settings.shm_bytes,
        path_words=route_words(build.context.root, build.context.files()) if build and image else (),
        python=build.written.parts.python if build and build.written else "",
    )
    workers, differences = start.workers(), start.differences({*_supplied(plan), *start.secrets})
    if (old := plan.exported) is not None and old.container is not None:  # it knows more than its image says
        container = replace(container, port=container.port or old.container.port, path_words=old.container.path_words)
        container = replace(container, python=old.container.python)
        if not (options.command or options.arguments):
            container = replace(container, command=old.container.command, framework=old.container.framework)
            container = replace(container, port_variable=old.container.port_variable)
            stored = old.start or Start()
            workers, differences = old.workers, stored_findings(stored.differences, stored.findings)
    if image is not None and not (start.command or container.command):
        raise InvalidArgument(
            "the image has no CMD or ENTRYPOINT: add `--command`, with the line that starts its server"
        )
    if image is not None and options.arguments and start.command[0].startswith("-"):
        raise InvalidArgument(
            "the image has no ENTRYPOINT, so the arguments after `--` replace its whole command "
            f"(`{redacted(shlex.join(config.cmd or ()))}`): begin them with the program"
        )

    launch = Launch(
        route=options.route,
        env=dict(options.env),
        defaults=plan.exported.defaults if plan.exported else start.defaults,
        workers=workers,
        start=Start(differences=tuple(str(one.public) for one in differences)),
        container=container,
        engine=engine_of(options.choices),
    )
    entry = {"entry": "", "api": "", "runtime": WEB, "launch": msgspec.to_builtins(launch, order="sorted")}
    env_file = _unused_env_file(build, options, start) if build else None
    left_out = [left_out_env_file(env_file)] if env_file else []
    if (refusal := start.unsettled_env_file()) is not None:
        env_file, left_out = Path(refusal.subject), [refusal]
    framework = container.framework
    return FoundModel(
        WEB,
        [*plan.files, made_file(ENTRY, json.dumps(entry).encode())],
        [f"{framework} keeps its sessions in one process, so its command counts as one worker"] if framework else [],
        findings=[*left_out, *start.needed_files(), *map(Finding.plain, _warnings(plan, container)), *differences],
        unused_env_file=env_file,
        secrets=start.secrets,
        image=image,
    )


def recorded_flags(plan: ContainerPlan) -> tuple[tuple[str, str], ...]:
    """As in Container. An exported version keeps those that are not given again."""
    given = plan.options.container_flags()
    old = plan.exported.container if plan.exported else None
    replaced = set(map(subject_of, given))
    if plan.options.command:  # the release is a part of the start that it replaces
        replaced.add((RELEASE, ""))
    kept = [one for one in old.flags if subject_of(one) not in replaced] if old else []
    kept = [one for one in kept if one[0] not in ("--task", "--option")]  # the plan has them, or a route
    return tuple(sorted([*kept, *given], key=lambda flag: flag[0] == ARGUMENTS))


def _tcp_port(text: str) -> int:
    """0 if it is none."""
    found = re.fullmatch(r"([0-9]{1,5})(/tcp)?", text)
    return int(found[1]) if found and int(found[1]) < 65536 else 0


def _supplied(plan: ContainerPlan) -> set[str]:
    """The version's own variables. The name's settings hide a difference only where it is shown."""
    options = plan.options
    in_file = names_in(options.env_file) if options.env_file and options.env_file.is_file() else set()
    return {*RunFiles.among(plan.files).toml.env, *options.env, *options.access.secret_names, *in_file}


def _warnings(plan: ContainerPlan, container: Container) -> Iterator[str]:
    if _ignores_arguments(container.command, len(plan.options.arguments)):
        yield "the entry point is a line for a shell, which ignores the arguments after `--`: use `--command` instead"
    if plan.build is not None:
        yield from plan.build.warnings


def _ignores_arguments(command: tuple[str, ...], count: int) -> bool:
    """Whether its last `count` words follow an ENTRYPOINT in shell form that does not read them."""
    match command[:-count]:
        case ("sh" | "/bin/sh" | "/bin/bash", "-c", line):
            return not re.search(r"\$\{?[@*0-9]", line)
    return False


def _unused_env_file(build: Build, options: ProjectOptions, start: ContainerStart) -> Path | None:
    """The likeliest one that is withheld, and whose variables nothing else supplies."""
    if options.env_file:
        return None
    supplied = {*options.variables, *options.config.secrets, *options.access.secrets}
    names = [name for name, why in build.context.left_out.items() if why != IGNORE and ENV_FILE.fullmatch(name)]
    names = [name for name in names if not _is_of_front_end(build, name)]
    for name in sorted(names, key=lambda one: (one != ".env", "prod" not in one)):
        path = build.context.root / name
        with suppress(OSError):
            if os.path.isfile(path) and not ENV_TEMPLATE.fullmatch(path.name) and not names_in(path) <= supplied:
                is_passed = path.name == ".env" and names_in(path) <= start.passed_variables(supplied)
                return None if is_passed else path  # another file would replace the values that Compose uses
    return None


def _is_of_front_end(build: Build, env_file: str) -> bool:
    return "/" in env_file and (build.context.root / env_file).with_name("package.json").is_file()
