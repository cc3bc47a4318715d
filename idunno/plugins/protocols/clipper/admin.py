# Clipper's management API, plus three routes for the ContainerManager in examples/clipper.
#
# Rule 1: all that Clipper keeps is an application. One of Clipper's has the label DEFAULT. A
#         version of a model is one called MODEL.VERSION, whose stage names idunno's version and so
#         keeps it loaded; without a stage it has no container.
# Rule 2: a linked application calls whichever version serves, and the current version is made to
#         serve. While the current one has no container, the application has no stage.
# Rule 3: the versions of a model are one user's. Applications of others that are linked to it
#         always have their stage, because that user cannot change them.
# Rule 4: clients compare the texts of Clipper's errors, so those are kept to the letter.
# Rule 5: anyone may set labels by hand. They count only in the form written here, and other users'
#         labels never block a model's owner.
from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from idunno.plugins.protocols.interface.cluster import (
    CLIPPER_MODEL,
    Application,
    Stage,
    Variant,
    check_label,
    roll_back,
)
from idunno.plugins.protocols.interface.errors import (
    Conflict,
    DecodeError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    PermissionDenied,
)
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Request, Role, folder_of, forms, liveness
from idunno.plugins.protocols.json_values import json_or_text

if TYPE_CHECKING:
    from idunno.plugins.protocols.interface.cluster import Cluster


# The labels of an application: its default as the client wrote it, and its model.
DEFAULT, LINK = "clipper-default", "clipper-link"
# The labels of a version. It is registered once it has CONTAINER. NUMBER is idunno's version, and
# UPLOADED marks one that a ContainerManager uploaded.
MODEL, VERSION, CONTAINER, LABELS = CLIPPER_MODEL, "clipper-version", "clipper-container", "clipper-labels"
CURRENT, NUMBER, UPLOADED = "clipper-current", "clipper-number", "clipper-uploaded"

INPUT_TYPES: Final = {
    alias: names[0]
    for names in map(
        str.split,
        (
            "bytes byte b",
            "integers ints integer int i",
            "floats float f",
            "doubles double d",
            "strings string str strs s",
        ),
    )
    for alias in names
}
CACHE_S: Final = 86_400
"""Clipper caches every output until there is no room."""
JSON_BYTES_MAX: Final = 1024 * 1024
LABEL_MAX: Final = 256
"""Characters, as the cluster takes them."""


class Refused(InvalidArgument):
    """Its text is the whole body of the response."""


def version_name(model: str, version: str) -> str:
    """The name of the application that represents this version."""
    with suppress(InvalidArgument):
        return check_label("version", f"{model}.{version}")
    return "clipper." + hashlib.blake2b(f"{model}:{version}".encode(), digest_size=16).hexdigest()


def is_version(application: Application) -> bool:
    """Whether it stands for a version. Only a model's owner can have given it its stage."""
    labels = application.labels
    if MODEL not in labels or VERSION not in labels or application.name != version_name(labels[MODEL], labels[VERSION]):
        return False
    if NUMBER not in labels:
        return not application.stages
    number = labels[NUMBER]
    return bool(re.fullmatch("[1-9][0-9]{0,17}", number)) and _has_only(application, labels[MODEL], int(number))


class Admin:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    def routes(self) -> Iterator[HttpRoute]:
        yield liveness("/admin/ping", lambda request: request.respond(b"PONG"))
        for work in (
            *(_Call.add_app, _Call.delete_app, _Call.add_model_links, _Call.delete_model_links, _Call.add_model),
            *(_Call.set_model_version, _Call.delete_versioned_model, _Call.deploy_model, _Call.set_num_replicas),
        ):
            yield self._route(work, Role.USER)
        for work in (
            *(_Call.get_all_applications, _Call.get_application, _Call.get_linked_models, _Call.get_state),
            *(_Call.get_all_models, _Call.get_model, _Call.get_all_containers, _Call.get_container),
            _Call.get_num_replicas,
        ):
            yield self._route(work, Role.READER)

    def _route(self, work: Callable[[_Call], Awaitable[Any]], role: Role) -> HttpRoute:
        async def serve(request: Request) -> None:
            gateway = self._gateway
            async with gateway.as_viewer(request) if role is Role.READER else gateway.as_caller(request) as cluster:
                try:
                    found = await work(await _Call.of(request, cluster))
                except (InvalidArgument, DecodeError, NotFound, Conflict, ModelFailed) as error:
                    raise Refused(str(error)) from error
            if not request.is_over:
                request.respond(found.encode() if isinstance(found, str) else msgspec.json.encode(found))

        return HttpRoute("POST", f"/admin/{work.__name__}", self._gateway.action(serve), role)


class _Call:
    """One request. A method that is a route has its name, and returns a string or JSON."""

    def __init__(self, request: Request, cluster: Cluster, given: dict[str, Any], files: dict[str, bytes]) -> None:
        self._request, self._cluster, self._given, self._files = request, cluster, given, files
        self._all: dict[str, Application] = {}
        self._owners: dict[str, str] = {}  # of the models that are deployed

    @classmethod
    async def of(cls, request: Request, cluster: Cluster) -> _Call:
        """A form has the JSON in its field `request`, and each file under its path."""
        body, kind, files = request.body, request.headers.get(b"content-type", b""), {}
        if kind.lower().startswith(b"multipart/form-data"):
            found = await asyncio.to_thread(forms.fields, body, kind)
            files = {field.name: field.content for field in found if field.is_file}
            body = next((field.content for field in found if field.name == "request" and not field.is_file), b"")
        try:
            given = msgspec.json.decode(body[:JSON_BYTES_MAX])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Refused(f"Error parsing JSON: JSON parse error: {error}.") from None
        if not isinstance(given, dict):
            raise Refused("Error parsing JSON: Can only get key-value pair from an object.")
        call = cls(request, cluster, given, files)
        call._all = {one.name: one for one in await cluster.applications() if not one.trial}
        call._owners = {one.model: one.owner for one in await cluster.models()}
        return call

    # -- applications ------------------------------------------------------------------------------

    async def add_app(self) -> str:
        name, text = self._get("name", str), self._get("default_output", str)
        default = text if (value := json_or_text(text)) is None else value
        latency_ms = self._get("latency_slo_micros", int) / 1000
        labels = {DEFAULT: text if len(text) <= LABEL_MAX else ""}
        application = Application(name, [], labels, self._input_type(), latency_ms, default, CACHE_S)
        if name in self._all:
            raise Refused(f"application '{name}' already exists")
        await self._cluster.put_application(application, only_new=True)
        return f"Successfully added application with name '{name}'"

    async def delete_app(self) -> str:
        name = self._application("name", "Application '{}' does not exist").name
        await self._cluster.remove_application(name)
        return f"Successfully deleted application with name '{name}'"

    async def add_model_links(self) -> str:
        application = self._application("app_name", "No app with name '{}' exists.")
        name, models = application.name, self._get("model_names", list[str])
        for model in models:
            current = self._current(model)
            if not self._versions(model) and model not in self._owners:
                raise Refused(f"No model with name '{model}' exists.")
            if current is not None and current.input_type != application.input_type:
                raise Refused(
                    f"Model with name '{model}' has incompatible input_type '{current.input_type}'. "
                    f"Requested app to link to has input_type '{application.input_type}'."
                )
        if not models:
            raise Refused(f"Please provide the name of the model that you want to link to the application '{name}'")
        if len(models) > 1:
            raise Refused(
                f"Applications must be linked with at most one model. Attempted to add links to {len(models)} models."
            )
        if (linked := application.labels.get(LINK)) == models[0]:
            raise Refused(f"The model with name '{linked}' is already linked to '{name}'")
        if linked:
            raise Refused(f"A model with name {linked} is already linked to '{name}'.")
        has_container = not self._versions(models[0]) or (
            current is not None and (bool(current.stages) or current.owner != application.owner)
        )
        await self._put(application, {LINK: models[0]}, _stages(models[0]) if has_container else [])
        return f"Successfully linked model with name '{models[0]}' to application '{name}'"

    async def delete_model_links(self) -> str:
        application = self._application("app_name", "No app with name {} exists.")
        for model in self._get("model_names", list[str]):
            if application.labels.get(LINK) != model:
                raise Refused(f"Cannot remove nonexistent link between app {application.name} and model {model}")
            await self._put(application, {LINK: None}, [])
        return "Success!"

    async def get_linked_models(self) -> Any:
        return _shown(self._application("app_name", "No application with name '{}' exists."))["linked_models"]

    async def get_all_applications(self) -> Any:
        found = [one for one in self._all.values() if DEFAULT in one.labels]
        return [_shown(one) if self._get("verbose", bool) else one.name for one in found]

    async def get_application(self) -> Any:
        found = self._all.get(self._get("name", str))
        return _shown(found) if found is not None and DEFAULT in found.labels else {}

    async def get_state(self) -> str:
        return _default_text(self._application("app_name", "No application with name '{}' exists."))

    # -- versions ----------------------------------------------------------------------------------

    async def deploy_model(self) -> str:
        """Starts the containers of a version, which `add_model` registers next."""
        model, version, found = self._version()
        if found is not None and CONTAINER in found.labels:
            raise Refused(f"model with name '{model}' and version '{version}' already exists")
        self._check_input_type(model)
        if not self._files:
            raise Refused("send the model as a form, with each file in a field that has its path")
        workers, api = max(1, self._get("num_replicas", int)), self._get("api", str)
        async with folder_of(self._files) as folder:
            is_file = self._get("is_file", bool)
            path = folder / next(iter(self._files)) if is_file else folder
            info = await self._cluster.deploy(model, path, workers=workers, api=api)
        labels = {MODEL: model, VERSION: version, NUMBER: str(info.version), UPLOADED: "yes"}
        await self._put(self._new_version(model, version), labels, _stages(model, info.version))
        return f"Successfully deployed model with name '{model}' and version '{version}'"

    async def add_model(self) -> str:
        model, version, found = self._version()
        labels, batch_size = self._get("labels", list[str]), self._get("batch_size", int)
        if batch_size < 1 and batch_size != -1:
            raise Refused("The batch size must be positive or DEFAULT_BATCH_SIZE, which is -1")
        for what, text in (("model name", model), ("model version", version), *(("label", one) for one in labels)):
            if "," in text or ":" in text:
                raise Refused(f"Invalid {what} supplied: {text}. Contains one of: ',', ':'")
        if found is not None and CONTAINER in found.labels:
            raise Refused(f"model with name '{model}' and version '{version}' already exists")
        self._check_input_type(model)
        if (current := self._current(model)) is not None:
            await self._put(current, {}, current.stages)  # changes nothing, but only its owner may
        given = {MODEL: model, VERSION: version, CONTAINER: self._get("container_name", str)[-LABEL_MAX:]}
        if found is None:
            found = self._new_version(model, version)
            if number := await self._unnamed_version(model):
                found = replace(found, stages=_stages(model, number), labels={NUMBER: str(number)})
        await self._make_current(await self._put(found, {**given, LABELS: ",".join(labels)}, found.stages))
        return f"Successfully added model with name '{model}' and input type '{self._input_type()}'"

    async def set_model_version(self) -> str:
        model, version, found = self._version()
        if not self._versions(model):
            raise Refused(f"Cannot set version for nonexistent model '{model}'")
        if found is None or CONTAINER not in found.labels:
            raise Refused(f"Cannot set non-existent version '{version}' for model with name '{model}'")
        await self._make_current(found)
        return f"Successfully set model with name '{model}' to version '{version}'"

    async def delete_versioned_model(self) -> str:
        """A model that a ContainerManager uploaded is removed with its last version."""
        found = self._existing_version()
        model, version = found.labels[MODEL], found.labels[VERSION]
        await self._cluster.remove_application(self._all.pop(found.name).name)
        if CURRENT in found.labels:
            await self._link(model, has_container=False)
        if UPLOADED in found.labels and all(one.labels[MODEL] != model for one in self._all_versions()):
            with suppress(NotFound, Conflict):  # it is gone already, or others need it
                await self._cluster.undeploy(model, if_unused=True)
        return f"Successfully deleted model with name '{model}' and version '{version}'"

    async def get_all_models(self) -> Any:
        found = [one for one in self._all_versions() if CONTAINER in one.labels]
        return [_shown_version(one) if self._get("verbose", bool) else _version_id(one) for one in found]

    async def get_model(self) -> Any:
        _, _, found = self._version()
        return _shown_version(found) if found is not None and CONTAINER in found.labels else {}

    # -- containers --------------------------------------------------------------------------------

    async def set_num_replicas(self) -> str:
        found, count = self._existing_version(), self._get("num_replicas", int)
        if NUMBER not in found.labels:
            raise Refused(f"{_version_id(found)} has no files here: deploy it")
        model, number = found.labels[MODEL], int(found.labels[NUMBER])
        if count:
            await self._cluster.configure(replace(await self._cluster.model_settings(model, number), workers=count))
        found = await self._put(found, {}, _stages(model, number) if count else [])
        if CURRENT in found.labels:
            await self._make_current(found)
        return "Success!"

    async def get_num_replicas(self) -> Any:
        _, _, found = self._version()
        if found is None or not found.stages:
            return 0
        wanted, ready = await self._workers(found)
        return wanted or ready

    async def get_all_containers(self) -> Any:
        found = [one for version in self._all_versions() for one in await self._containers(version)]
        return [one if self._get("verbose", bool) else f"{one['model_id']}:{one['model_replica_id']}" for one in found]

    async def get_container(self) -> Any:
        _, _, version = self._version()
        found = await self._containers(version) if version is not None else []
        return next((one for one in found if one["model_replica_id"] == self._get("replica_id", int)), {})

    # -- inside ------------------------------------------------------------------------------------

    def _get[T](self, key: str, kind: type[T]) -> T:
        if key not in self._given:
            raise Refused(f"Error parsing JSON: JSON object does not have required key: {key}.")
        try:
            return msgspec.convert(self._given[key], kind)
        except msgspec.ValidationError as error:
            raise Refused(f"Error parsing JSON: Type mismatch! JSON key {key}: {error}.") from None

    def _input_type(self) -> str:
        given = self._get("input_type", str)
        if given not in INPUT_TYPES:
            raise Refused(f"{given[:80]} is not a valid input string: use bytes, integers, floats, doubles or strings")
        return INPUT_TYPES[given]

    def _application(self, key: str, missing: str) -> Application:
        found = self._all.get(name := self._get(key, str))
        if found is None or DEFAULT not in found.labels:
            raise Refused(missing.format(name[:80]))
        return found

    def _version(self) -> tuple[str, str, Application | None]:
        model, version = self._get("model_name", str), self._get("model_version", str)
        found = self._all.get(version_name(model, version))
        if found is not None and not (is_version(found) and found.labels[MODEL] == model):
            raise Refused(f"the name {found.name} belongs to another application: choose another version")
        return model, version, found

    def _existing_version(self) -> Application:
        model, version, found = self._version()
        if found is None:
            raise Refused(f"model with name '{model}' and version '{version}' does not exist")
        return found

    def _new_version(self, model: str, version: str) -> Application:
        return Application(version_name(model, version), input_type=self._input_type())

    def _all_versions(self) -> list[Application]:
        found = filter(is_version, self._all.values())
        return [one for one in found if one.stages or self._is_of_owner(one, one.labels[MODEL])]

    def _is_of_owner(self, application: Application, model: str) -> bool:
        """Also true of one that this request has made, and while the model is not deployed."""
        return not application.owner or application.owner == self._owners.get(model, application.owner)

    def _versions(self, model: str) -> list[Application]:
        return [one for one in self._all_versions() if one.labels[MODEL] == model and CONTAINER in one.labels]

    def _current(self, model: str) -> Application | None:
        return next((one for one in self._versions(model) if CURRENT in one.labels), None)

    def _linked(self, model: str) -> list[Application]:
        found = (one for one in self._all.values() if DEFAULT in one.labels and one.labels.get(LINK) == model)
        return [one for one in found if _has_only(one, model)]

    def _check_input_type(self, model: str) -> None:
        for application in self._linked(model):
            if application.input_type != self._input_type() and self._is_of_owner(application, model):
                raise Refused(
                    f"Model with name '{model}' is already linked to app '{application.name}' using input type "
                    f"'{application.input_type}'. The input type you provided for a new version of the model, "
                    f"'{self._input_type()}', is not compatible."
                )

    async def _unnamed_version(self, model: str) -> int:
        """The version that `idunno deploy` created since the last one was registered; or 0."""
        try:
            number = (await self._cluster.model(model)).version
        except NotFound:
            return 0
        return 0 if any(one.labels.get(NUMBER) == str(number) for one in self._versions(model)) else number

    async def _put(self, old: Application, labels: Mapping[str, str | None], stages: list[Stage]) -> Application:
        """Change labels, of which None removes one, and stages."""
        new = replace(old, labels={key: text for key, text in {**old.labels, **labels}.items() if text is not None})
        if DEFAULT not in new.labels:  # an application without a stage needs a default
            new = replace(new, default=None if stages else "no container")
        new = self._all[new.name] = replace(new, stages=stages)
        await self._cluster.put_application(new, missing_models=True)
        return new

    async def _make_current(self, version: Application) -> None:
        model = version.labels[MODEL]
        if version.stages and (await self._cluster.model(model)).version != int(version.labels[NUMBER]):
            await roll_back(self._request, self._cluster, model, int(version.labels[NUMBER]))
        await self._put(version, {CURRENT: "yes"}, version.stages)
        for other in self._versions(model):
            if other.name != version.name and CURRENT in other.labels:
                await self._put(other, {CURRENT: None}, other.stages)
        await self._link(model, has_container=bool(version.stages))

    async def _link(self, model: str, *, has_container: bool) -> None:
        for application in self._linked(model):
            if bool(application.stages) != has_container:
                with suppress(PermissionDenied):  # rule 3
                    await self._put(application, {}, _stages(model) if has_container else [])

    async def _workers(self, version: Application) -> tuple[int, int]:
        """How many it is set to have, and how many are ready."""
        model, number = version.labels[MODEL], int(version.labels[NUMBER])
        try:
            settings = await self._cluster.model_settings(model, number)
        except PermissionDenied:  # others see only the state of the version that serves
            info = await self._cluster.model(model)
            return 0, sum(worker.state == "ready" for worker in info.workers if info.version == number)
        return settings.workers, settings.workers_ready

    async def _containers(self, version: Application) -> list[dict[str, Any]]:
        if NUMBER not in version.labels or not version.stages:
            return []
        model, text = version.labels[MODEL], version.labels[VERSION]
        _, ready = await self._workers(version)
        same = {"model_id": _version_id(version), "model_name": model, "model_version": text}
        return [{**same, "model_replica_id": at, "input_type": version.input_type} for at in range(ready)]


def _stages(model: str, version: int = 0) -> list[Stage]:
    return [Stage([Variant(model, version)])]


def _has_only(application: Application, model: str, version: int = 0) -> bool:
    """Whether it calls only this model, or none."""
    return application.stages in ([], _stages(model, version))


def _default_text(application: Application) -> str:
    """The default output as the client wrote it, unless that is too long for a label."""
    default = application.default
    return application.labels[DEFAULT] or (
        default if isinstance(default, str) else msgspec.json.encode(default).decode()
    )


def _version_id(version: Application) -> str:
    return f"{version.labels[MODEL]}:{version.labels[VERSION]}"


def _shown(application: Application) -> dict[str, Any]:
    return {
        "input_type": application.input_type,
        "default_output": _default_text(application),
        "latency_slo_micros": round(application.latency_ms * 1000),
        "name": application.name,
        "linked_models": [application.labels[LINK]] if LINK in application.labels else [],
    }


def _shown_version(version: Application) -> dict[str, Any]:
    return {
        "model_name": version.labels[MODEL],
        "model_version": version.labels[VERSION],
        "input_type": version.input_type,
        "labels": version.labels.get(LABELS, "").split(","),
        "container_name": version.labels[CONTAINER],
        "model_data_path": "DEPRECATED",
        "is_current_version": CURRENT in version.labels,
    }
