"""What a Compose service declares, and a deployment lacks. The findings have only names."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from idunno.base.text import one_line, some_of
from idunno.models.findings import Finding, Kind
from idunno.planner.compose.services import RESERVED_DEVICES, RUN_SETTINGS, Service, node_at, values_in
from idunno.planner.compose.values import Origin, Value, reference
from idunno.planner.starts.private_values import withheld_arguments
from idunno.planner.starts.recipes import Recipe

NAMES_MAX: Final = 30
_READ: Final = {
    *("image", "command", "entrypoint", "environment", "env_file", "working_dir", "volumes", "profiles", *RUN_SETTINGS),
    *("build.context", "build.dockerfile", "build.target", "build.args"),
}
"""These are applied, or have findings of their own."""
HARMLESS: Final = {
    *("annotations", "attach", "container_name", "depends_on", "develop", "expose", "hostname", "label_file", "labels"),
    *("links", "logging", "networks", "ports", "pull_policy", "restart", "stdin_open", "tty"),
    *("build.cache_from", "build.cache_to", "build.labels", "build.tags"),
    *("deploy.labels", "deploy.restart_policy", "deploy.rollback_config", "deploy.update_config"),
}
"""These change no response, or idunno does their job."""


def of_service(recipe: Recipe, supplied: Collection[str], gpus: int = 0) -> Iterator[Finding]:
    """At most one finding each for its keys, the other services and each fault of its variables.
    `supplied`: the names of the version's variables. `gpus`: its cards."""
    if (service := recipe.compose) is None:
        return
    if keys := list(_keys(service, gpus)):
        its, flag = ("its GPUs", f"--gpus {service.gpus}") if service.gpus > 1 else ("a GPU", "--device gpu")
        how = f"; to get {its}, an admin deploys a container with `{flag}`" if service.gpus > gpus else ""
        yield _finding(Kind.SETTING, recipe, f"{service.name} runs without {some_of(keys, NAMES_MAX)}{how}")
    if others := recipe.other_services:
        names = some_of(others, NAMES_MAX)
        subject = f"the service {names} is" if len(others) == 1 else f"the services {names} are"
        yield _finding(Kind.SERVICE, recipe, f"{subject} not started")
    if unset := _unset(service, supplied):
        how = "if the app needs one, add `--env` or `--secret`, or write it into .env"
        yield _finding(Kind.OTHER, recipe, f"there is no value for {some_of(unset, NAMES_MAX)}: {how}")
    yield from (_finding(Kind.OTHER, recipe, text) for text in service.conflicts)
    if partial := _built_from_themselves(service):
        text = f"the secret or setting {some_of(partial, NAMES_MAX)} lacks what `environment` adds to it"
        yield _finding(Kind.OTHER, recipe, f"{text}: give it the whole value")


def of_build(recipe: Recipe, given: Collection[str]) -> Iterator[Finding]:
    """`given`: the names of `--build-arg`."""
    withheld = withheld_arguments(recipe.compose) if recipe.compose else []
    if names := [name for name in withheld if name not in given]:
        how = f"if the image may keep it, add `--build-arg {names[0]}`"
        yield _finding(Kind.OTHER, recipe, f"the build does not get {some_of(names)}, which may be a credential: {how}")
    arguments = recipe.compose.build.arguments if recipe.compose and recipe.compose.build else {}
    if names := [name for name, value in arguments.items() if name not in given and _is_incomplete(value)]:
        how = f"if the build needs it, add `--build-arg {names[0]}=VALUE`"
        yield _finding(
            Kind.OTHER, recipe, f"the build argument {some_of(names)} uses a variable that is not set: {how}"
        )


def _is_incomplete(argument: Value) -> bool:
    """For a build argument without any value, the Dockerfile's default applies."""
    return bool(argument.names(Origin.REQUIRED) or (argument.text and argument.names(Origin.UNSET)))


def _keys(service: Service, gpus: int) -> Iterator[str]:
    if service.has_gpu and not 0 < service.gpus <= gpus:
        yield f"{service.gpus - gpus} of its {service.gpus} GPUs" if gpus and service.gpus else "its GPU"
    read = _READ | HARMLESS | (_keys_of_gpus(service) if gpus and service.gpus else set())
    for key in service.definition:
        inner = node_at(service.definition, key)
        paths = [(key, one) for one in inner] if key in ("build", "deploy") and isinstance(inner, dict) else [(key,)]
        for path in paths:
            name = ".".join(path)
            if name not in read and not path[-1].startswith("x-") and node_at(service.definition, *path):
                yield f"`{name}`"
    if any(mount.is_temporary for mount in service.mounts):
        yield "its tmpfs volume"
    if service.command.is_cut or service.entrypoint.is_cut:
        yield "the part of its command after a shell operator, which Compose also drops"


def _keys_of_gpus(service: Service) -> set[str]:
    resources, devices = (node_at(service.definition, *path) for path in (RESERVED_DEVICES[:2], RESERVED_DEVICES))
    keys = {"deploy.resources"} if resources == {"reservations": {"devices": devices}} else set()
    has_only_cards = all("nvidia" in one.text for one in values_in(service.definition.get("devices")))
    return {"gpus", "runtime", *keys, *(["devices"] if has_only_cards else [])}


def _built_from_themselves(service: Service) -> list[str]:
    """The entries like `A: x-$A`, where only the running app has A."""
    return [
        name
        for name, value in service.environment.items()
        if name in value.names(Origin.RUN_TIME) and value.text != reference(name)
    ]


def _unset(service: Service, supplied: Collection[str]) -> list[str]:
    values = [value for name, value in service.environment.items() if name not in supplied]
    for key in _READ - {"environment", "build.args", "image", *RUN_SETTINGS}:
        values += values_in(node_at(service.definition, *key.split(".")))
    return sorted({name for value in values for name in value.names(Origin.UNSET, Origin.REQUIRED)})


def _finding(kind: Kind, recipe: Recipe, text: str) -> Finding:
    return Finding(kind, recipe.source, one_line(text, characters_max=1000))
