"""The recipes in YAML files: those of Render and App Engine."""

from __future__ import annotations

import posixpath
from typing import Any, Final

from idunno.base.text import one_line
from idunno.planner.starts.recipes import Recipe, in_shell
from idunno.planner.starts.shell import commands_of

SERVICES_MAX: Final = 100


def recipes_in(source: str, text: str) -> list[Recipe]:
    import yaml  # few projects need it, and its import would slow every deploy

    try:
        document = _mapping(yaml.safe_load(text))
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        return [Recipe(source, "platform", error=one_line(getattr(error, "problem", None) or type(error).__name__))]
    services = document.get("services")
    if isinstance(services, list):
        return [_of_render(source, _mapping(one)) for one in services[:SERVICES_MAX]]
    if "runtime" in document or "entrypoint" in document:
        return [_of_app_engine(source, document)]
    return []


def _of_render(source: str, service: dict[Any, Any]) -> Recipe:
    entries = {_text(one.get("key")): one for one in map(_mapping, _items(service.get("envVars")))}
    # Render supplies an entry without a value, so that one is not meant to be empty.
    env = {name: _text(one["value"]) if "value" in one else f"${{{name}}}" for name, one in entries.items()}
    recipe = Recipe(source, "platform", in_shell(_text(service.get("startCommand"))), env=env)
    recipe.build_steps += commands_of(_text(service.get("buildCommand")))
    if (python := env.pop("PYTHON_VERSION", "")) and "$" not in python:
        recipe.base = f"python:{python}"
    if disk := _mapping(service.get("disk")):
        recipe.volumes.append(f"{_text(disk.get('name')) or 'disk'}:{_text(disk.get('mountPath'))}")
    if "docker" in (service.get("runtime"), service.get("env")):
        recipe.dockerfile = _beside(source, _text(service.get("dockerfilePath", "Dockerfile")))
    return recipe


def _of_app_engine(source: str, document: dict[Any, Any]) -> Recipe:
    command, runtime = in_shell(_text(document.get("entrypoint"))), _text(document.get("runtime"))
    return Recipe(source, "platform", command, env=_variables(document.get("env_variables")), base=runtime)


def _beside(source: str, *parts: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), *parts))


def _variables(value: object) -> dict[str, str]:
    if isinstance(value, dict):
        return {_text(name): _text(one) for name, one in value.items()}
    return {name: one for name, _, one in (_text(item).partition("=") for item in _items(value))}


def _text(value: object) -> str:
    """Only of a scalar: aliases can make a nested value huge."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, str | int | float) else ""


def _mapping(value: object) -> dict[Any, Any]:
    return value if isinstance(value, dict) else {}


def _items(value: object) -> list[Any]:
    if isinstance(value, list | dict):
        return list(value)
    return [value] if value else []
