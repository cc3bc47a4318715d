# Loads a Compose project: its files, their `include` and `extends`, and its profiles.
#
# Rule 1: it reads no file outside the project's folder, and not the process's environment.
# Rule 2: each file is interpolated once, before it is merged.
from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from idunno.base.text import document_text
from idunno.planner.compose.documents import DEPTH_MAX, NODES_MAX, Replacing, documents_in
from idunno.planner.compose.env_files import variables_in
from idunno.planner.compose.merging import (
    Definition,
    is_true,
    items,
    long_form,
    mapping,
    merged,
    normalized,
    path_in,
    scalar,
    without,
)
from idunno.planner.compose.services import Service, node_at, service_of, values_in
from idunno.planner.compose.values import Origin, Unreadable, Value, interpolate, lookup, reference

MAIN_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_FILES: Final = tuple(
    f"{stem}.override.{suffix}" for stem in ("compose", "docker-compose") for suffix in ("yml", "yaml")
)
"""Of each list, the first that exists counts."""
FILE_BYTES_MAX: Final = 1024 * 1024
READS_MAX: Final = 300
CHARS_MAX: Final = 8 * FILE_BYTES_MAX
"""Of all that is read, and of all values with their aliases and variables."""
CHAIN_MAX: Final = 20
"""Of `extends` or `include`."""
SERVICES_MAX: Final = 200
_READ_AT_RUN_TIME: Final = ("command", "entrypoint", "environment")


@dataclass(frozen=True, slots=True)
class Project:
    """What `docker compose` sees in one folder."""

    files: Sequence[str]  # as with `-f`
    parts: Collection[str]  # all that were read
    services: Mapping[str, Service]
    started: Collection[str]  # the services that `up` starts


@dataclass(frozen=True, slots=True)
class _Scope:
    """Where a file's paths begin, and what its variables are."""

    directory: str
    variables: Mapping[str, Value]
    depth: int = 0


@dataclass(slots=True)
class _Document:
    """An interpolated YAML document."""

    scope: _Scope
    services: dict[str, Definition] = field(default_factory=dict)
    includes: list[Any] = field(default_factory=list)
    replaced: list[tuple[str, ...]] = field(default_factory=list)  # the paths with `!reset` or `!override`


class Loader:
    """Reads one project below `root`. `variables` win over its .env file. The names in `deferred`
    stay references in commands and `environment`. `env_file`: the real path of one that `variables`
    already has. Its methods raise Unreadable."""

    def __init__(
        self, root: Path, variables: Mapping[str, Value], deferred: Collection[str] = (), env_file: str = ""
    ) -> None:
        self._root, self._variables, self._env_file = root.resolve(), variables, env_file
        self._deferred = {name: Value.of_variable(name, reference(name), Origin.RUN_TIME) for name in deferred}
        self._scopes: dict[str, _Scope] = {}  # by service
        self._extended_files: dict[tuple[str, int], list[_Document]] = {}
        self._project_variables: dict[str, Value] = {}
        self._reads: list[str] = []
        self._nodes = self._chars = 0

    def default_project(self, directory: str, existing: Collection[str]) -> Project:
        """The project of plain `up` in this folder. It has no files if there is none."""
        variables = self._with_env_file(directory, self._variables)
        if listed := lookup("COMPOSE_FILE", variables).text:
            names = listed.split(lookup("COMPOSE_PATH_SEPARATOR", variables).text or ":")
            paths = [Value.of_variable("COMPOSE_FILE", name, Origin.SHELL) for name in names]
            return self._project([self._name_of(path_in(directory, path)) for path in paths], variables)
        main = _first_of(MAIN_FILES, directory, existing)
        if not main:
            return Project((), (), {}, ())
        return self._project([*main, *_first_of(OVERRIDE_FILES, directory, existing)], variables)

    def project(self, files: Sequence[str]) -> Project:
        """The project of `-f FILE -f FILE`."""
        return self._project(files, self._variables)

    def variables_at(self, directory: str) -> dict[str, Value]:
        """The variables for interpolation in this folder."""
        return self._with_env_file(directory, self._variables)

    def variables_of(self, env_file: str, outer: Mapping[str, Value]) -> dict[str, Value]:
        return variables_in(env_file, self._read(env_file), outer, {})

    def env_file_variables(self, service: Service) -> dict[str, Value]:
        """The variables in the `env_file` of a service that it has loaded."""
        found: dict[str, Value] = {}
        declared = mapping(service.definition.get("environment"), "environment")
        known = {name: value for name, value in declared.items() if value} | self._project_variables
        for entry in {one["path"].text: one for one in items(service.definition.get("env_file"))}.values():
            if "format" in entry:
                raise Unreadable("`format` of `env_file` is not supported")
            name = self._name_of(entry["path"])
            found |= variables_in(name, self._read(name), known, found)
        return found

    def _project(self, files: Sequence[str], outer: Mapping[str, Value]) -> Project:
        directory = posixpath.dirname(files[0])
        variables = self._with_env_file(directory, outer)
        variables.setdefault("COMPOSE_PROJECT_NAME", self._project_name(files, variables))
        self._project_variables, services = variables, {}
        for name, definition in self._merged_files(files, _Scope(directory, variables)).items():
            scope = self._scopes[name]
            env_files = list(filter(self._is_needed, items(definition.get("env_file"))))
            services[name] = service_of(name, definition | {"env_file": env_files}, directory, scope.variables)
        profiles = {one.strip() for one in lookup("COMPOSE_PROFILES", variables).text.split(",")}
        started = [name for name, service in services.items() if _is_started(service, profiles)]
        return Project(files, set(self._reads), services, started)

    def _is_needed(self, env_file: Definition) -> bool:
        is_required = "required" not in env_file or is_true(env_file["required"])
        return is_required or os.path.isfile(self._root / env_file["path"].text)

    def _project_name(self, files: Sequence[str], variables: Mapping[str, Value]) -> Value:
        for file in reversed(files):
            for document in documents_in(file, self._read(file)):
                if isinstance(name := node_at(document, "name"), str):
                    return interpolate(name, variables)
        folder = (self._root / files[0]).parent.name.lower()
        return Value.literal(re.sub(r"[^a-z0-9_-]", "", folder).lstrip("_-"))

    def _merged_files(self, files: Sequence[str], scope: _Scope) -> dict[str, Definition]:
        services: dict[str, Definition] = {}
        for document in (one for file in files for one in self._documents(file, scope)):
            for entry in document.includes:
                document.services = merged(self._included(long_form(entry, "path"), scope), document.services)
            for path in document.replaced:
                services = without(services, path[1:]) if path[0] == "services" else services
            for name in document.services:
                services[name] = merged(services.get(name), self._extended(name, document, 0))
                self._scopes.setdefault(name, scope)
                self._charge(nodes=sum(1 for _ in values_in(services[name])))
                if len(services) > SERVICES_MAX:
                    raise Unreadable(f"it has more than {SERVICES_MAX} services")
        return services

    def _included(self, entry: Definition, outer: _Scope) -> dict[str, Definition]:
        def paths(key: str) -> list[Value]:
            return [path_in(outer.directory, scalar(one, "include")) for one in items(entry.get(key))]

        if outer.depth >= CHAIN_MAX:
            raise Unreadable(f"`include` has a cycle, or more than {CHAIN_MAX} levels")
        if not (files := [self._name_of(path) for path in paths("path")]):
            raise Unreadable("an `include` has no path")
        directory = next((one.shown for one in paths("project_directory")), posixpath.dirname(files[0]))
        own: dict[str, Value] = {}
        for name in map(self._name_of, paths("env_file")):
            own |= variables_in(name, self._read(name), outer.variables, own)
        variables = {**own, **outer.variables} if paths("env_file") else self._with_env_file(directory, outer.variables)
        services = self._merged_files(files, _Scope(directory, variables, outer.depth + 1))
        defaults = {"build": {"context": Value.literal(directory or ".")}}
        return {name: merged(defaults, one) if one.get("build") else one for name, one in services.items()}

    def _extended(self, name: str, document: _Document, depth: int) -> Definition:
        """A service on top of the one that it extends."""
        own = document.services[name]
        if own.get("extends") is None:
            return own
        if depth >= CHAIN_MAX:
            raise Unreadable(f"`extends` of {name} has a cycle, or more than {CHAIN_MAX} levels")
        extends = long_form(own["extends"], "service")
        wanted = scalar(extends.get("service"), "extends")
        places = self._extended_file(extends["file"], document.scope) if extends.get("file") else [document]
        place = next((one for one in places if wanted.text in one.services), None)
        if place is None:
            raise Unreadable(f"{name} extends the service {wanted.shown}, which does not exist")
        base = self._extended(wanted.text, place, depth + 1)
        for path in document.replaced:
            base = without(base, path[2:]) if path[:2] == ("services", name) else base
        return dict(merged(base, without(own, ["extends"])))

    def _extended_file(self, path: Any, scope: _Scope) -> list[_Document]:
        file = self._name_of(path_in(scope.directory, scalar(path, "extends")))
        key = file, id(scope.variables)  # many services extend one file
        if key not in self._extended_files:
            self._extended_files[key] = self._documents(file, replace(scope, directory=posixpath.dirname(file)))
        return self._extended_files[key]

    def _documents(self, file: str, scope: _Scope) -> list[_Document]:
        documents = []
        for content in documents_in(file, self._read(file)):
            document = _Document(scope)
            used = {key: node for key, node in mapping(content, file).items() if key in ("services", "include")}
            top = self._interpolated(used, (), scope.variables, document)
            document.includes = items(top.get("include"))
            for name, service in mapping(top.get("services"), "services").items():
                document.services[name] = normalized(mapping(service, name), scope.directory)
            documents.append(document)
        return documents

    def _interpolated(self, node: Any, path: tuple[str, ...], variables: Mapping[str, Value], into: _Document) -> Any:
        """A copy with Values for its strings. Its tags are recorded in the document."""
        self._charge(nodes=1)
        if len(path) > DEPTH_MAX:
            raise Unreadable(f"it is nested more than {DEPTH_MAX} deep")
        if len(path) == 3 and path[2] in _READ_AT_RUN_TIME and self._deferred:
            variables = {**variables, **self._deferred}
        if isinstance(node, Replacing):
            into.replaced.append(path)
            node = node.content
        if isinstance(node, dict):
            copy = {key: self._interpolated(child, (*path, key), variables, into) for key, child in node.items()}
            return {key: child for key, child in copy.items() if node[key] != Replacing(None)}
        if isinstance(node, list):
            return [self._interpolated(one, (*path, "[]"), variables, into) for one in node if one != Replacing(None)]
        if node is None:
            return None
        try:
            value = interpolate(node, variables)
        except Unreadable as error:
            raise Unreadable(f"{'.'.join(path)}: {error}") from None
        self._charge(nodes=node.count("$"), chars=len(node) + len(value.text))
        return value

    def _with_env_file(self, directory: str, outer: Mapping[str, Value]) -> dict[str, Value]:
        name = posixpath.join(directory, ".env")
        path = os.path.realpath(self._root / name)
        if path == self._env_file or not os.path.isfile(path):  # a virtual environment may have this name
            return dict(outer)
        own = variables_in(name, self._read(name), outer, {})
        self._charge(chars=sum(len(value.text) for value in own.values()))
        return {**own, **outer}

    def _name_of(self, path: Value) -> str:
        """The name of an existing file of the project, which is no secret."""
        place = self._root / path.text
        if not os.path.isfile(place) or not place.resolve().is_relative_to(self._root):
            raise Unreadable(f"{path.shown} is not a file in the project")
        return Path(os.path.relpath(place, self._root)).as_posix()

    def _read(self, name: str) -> str:
        self._reads.append(self._name_of(Value.literal(name)))
        if len(self._reads) > READS_MAX:
            raise Unreadable(f"it names more than {READS_MAX} files")
        try:
            with (self._root / name).open("rb") as file:
                content = file.read(FILE_BYTES_MAX + 1)
        except OSError as error:
            raise Unreadable(f"{name}: {error.strerror}") from None
        if len(content) > FILE_BYTES_MAX:
            raise Unreadable(f"{name} has more than {FILE_BYTES_MAX:,} bytes")
        self._charge(chars=len(content))
        try:
            text = document_text(content)
        except UnicodeDecodeError:
            text = content.decode("latin-1")
        if "\0" in text:
            raise Unreadable(f"{name} is not text: save it as UTF-8")
        return re.sub(r"\r\n?", "\n", text)

    def _charge(self, nodes: int = 0, chars: int = 0) -> None:
        self._nodes += nodes
        self._chars += chars
        if self._nodes > NODES_MAX or self._chars > CHARS_MAX:
            raise Unreadable(f"it expands to more than {NODES_MAX:,} values or {CHARS_MAX:,} characters")


def _first_of(names: Sequence[str], directory: str, existing: Collection[str]) -> list[str]:
    paths = (posixpath.join(directory, name) for name in names)
    return [path for path in paths if path in existing][:1]


def _is_started(service: Service, profiles: set[str]) -> bool:
    counts = [service.definition.get("scale"), node_at(service.definition, "deploy", "replicas")]
    if any(count.text == "0" for count in values_in(counts)):
        return False
    return not service.profiles or "*" in profiles or any(one.text in profiles for one in service.profiles)
