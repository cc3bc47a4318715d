"""One Compose project as idunno reads it and as `docker compose config` does, in the same form."""

from __future__ import annotations

import json
import os
import posixpath
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from idunno.planner.compose.loading import Loader
from idunno.planner.compose.services import PORTS_MAX, Service, values_in
from idunno.planner.compose.values import Origin, Unreadable, Value

Reading = dict[str, Any] | str
"""The value of each SERVICE.KEY that `up` starts, or why the project is refused."""


def read_by_idunno(root: Path, directory: str, shell: Mapping[str, str]) -> Reading:
    loader = Loader(root, {name: Value.of_variable(name, text, Origin.SHELL) for name, text in shell.items()})
    existing = {posixpath.join(directory, name) for name in os.listdir(root / directory)}
    try:
        project = loader.default_project(directory, existing)
        services = {name: _of_idunno(loader, project.services[name]) for name in project.started}
    except Unreadable as error:
        return str(error)
    if any(value.names(Origin.REQUIRED) for value in values_in([one.definition for one in project.services.values()])):
        return "a required variable is unset"
    return _flat(services)


def read_by_compose(program: str, root: Path, directory: str, shell: Mapping[str, str]) -> Reading:
    with tempfile.TemporaryDirectory() as empty:
        offline = {
            "DOCKER_CONFIG": empty,
            "DOCKER_HOST": f"unix://{empty}/none",
            "COMPOSE_EXPERIMENTAL_GIT_REMOTE": "false",
            "COMPOSE_EXPERIMENTAL_OCI_REMOTE": "false",
        }
        command = [program, "config", "--format", "json"]
        done = subprocess.run(
            command, cwd=root / directory, env={**offline, **shell}, capture_output=True, text=True, timeout=60
        )
    if done.returncode:
        return done.stderr.strip().rpartition("\n")[2]
    services = json.loads(done.stdout.replace("$$", "$")).get("services", {})
    started = {
        name: one for name, one in services.items() if one.get("scale", one.get("deploy", {}).get("replicas")) != 0
    }
    return _flat({name: _of_compose(root, service) for name, service in started.items()})


def _flat(services: dict[str, dict[str, Any]]) -> Reading:
    return {f"{name}.{key}": value for name, service in services.items() for key, value in service.items()}


def _of_idunno(loader: Loader, service: Service) -> dict[str, Any]:
    build = service.build
    variables = {**loader.env_file_variables(service), **service.environment}
    return {
        "image": service.image.text,
        "build": build and (build.context.text, build.dockerfile.text, build.target.text),
        "args": build and {name: value.text for name, value in build.arguments.items() if value.text},
        "entrypoint": list(service.entrypoint.words) if service.entrypoint.is_set else None,
        "command": list(service.command.words) if service.command.is_set else None,
        "working_dir": service.working_dir.text,
        "stop_signal": "".join(one.text for one in values_in(service.definition.get("stop_signal"))),
        "ports": sorted(service.ports)[:PORTS_MAX],
        "volumes": {target: one.is_read_only for target, one in (service.definition.get("volumes") or {}).items()},
        **{f"environment.{name}": value.text for name, value in variables.items()},
    }


def _of_compose(root: Path, service: dict[str, Any]) -> dict[str, Any]:
    build = service.get("build")
    return {
        "image": service.get("image", ""),
        "build": build and _build(root, build),
        "args": build and {name: value for name, value in build.get("args", {}).items() if value},
        "entrypoint": service.get("entrypoint"),
        "command": service.get("command"),
        "working_dir": service.get("working_dir", ""),
        "stop_signal": service.get("stop_signal", ""),
        "ports": sorted(_ports(service))[:PORTS_MAX],
        "volumes": {posixpath.normpath(one["target"]): "read_only" in one for one in service.get("volumes", ())},
        **{f"environment.{name}": value or "" for name, value in service.get("environment", {}).items()},
    }


def _build(root: Path, build: dict[str, Any]) -> tuple[str, str, str]:
    context = os.path.relpath(build["context"], root) if build["context"].startswith("/") else build["context"]
    dockerfile = posixpath.normpath(posixpath.join(context, build["dockerfile"])) if "dockerfile" in build else ""
    return context, dockerfile, build.get("target", "")


def _ports(service: dict[str, Any]) -> set[int]:
    ports = {one["target"] for one in service.get("ports", ()) if one["protocol"] == "tcp"}
    for exposed in service.get("expose", ()):
        first, _, last = exposed.removesuffix("/tcp").partition("-")
        if f"{first}{last}".isdigit():
            ports.update(range(int(first), int(last or first) + 1))
    return ports
