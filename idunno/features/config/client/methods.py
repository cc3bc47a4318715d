"""Client methods for the settings of a name."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed, NotFound, PermissionDenied
from idunno.base.ids import check_label
from idunno.base.text import some_of
from idunno.client.connection.base import DEPLOY_S, Base, log, new_request
from idunno.features.config import api
from idunno.features.config.api import ConfigInfo
from idunno.features.config.core import CONFIG
from idunno.features.secrets.client.methods import wait_for_restarts
from idunno.models.hosted.access import checked_ports
from idunno.models.hosted.config import (
    ModelConfig,
    entries,
    normal_host,
    size_bytes,
    timeout_seconds,
)
from idunno.models.hosted.links import links_setting
from idunno.models.hosted.variables import check_name, checked_variables
from idunno.models.hosted.volumes import normal_folder, normal_path
from idunno.planner.runs.env_files import read_env_file
from idunno.scheduler.api.calls import ByModel


class Configs(Base):
    async def config(self, model: str) -> ConfigInfo:
        """Return the settings of a model's name and of its serving version, with their sources.

        Secrets have no values there. Raises NotFound if the name has no version and no settings.

        >>> {one.key: one.value for one in (await cluster.config("digits")).settings}
        """
        from idunno.features.config.client.sources import config_info

        info = await config_info(self, model)
        if not info.owner:
            raise NotFound(f"there is no model {model[:80]!r}, and that name has no settings: see `idunno owner ls`")
        try:
            pending = await self._call(api.CONFIG_RESTARTS, ByModel(model))
        except PermissionDenied:  # the caller is no owner
            return info
        return msgspec.structs.replace(info, failures=pending.failed)

    async def set_config(
        self,
        model: str,
        *,
        env: Mapping[str, str] | None = None,
        env_file: str | os.PathLike[str] | None = None,
        secrets: Sequence[str] = (),
        network: Sequence[int] = (),
        links: Sequence[str] = (),
        memory: int | str = 0,
        workers: int = 0,
        min_workers: int = 0,
        max_workers: int = 0,
        health: str = "",
        hosts: Sequence[str] = (),
        public: bool | None = None,
        keep_logs: bool | None = None,
        volumes: Sequence[str] = (),
        volume_size: int | str = 0,
        cache_dirs: Sequence[str] = (),
        cache_size: int | str = 0,
        load_timeout: int | str = 0,
        request_timeout: int | str = 0,
        stop_timeout: int | str = 0,
        sleep_after: int | str = 0,
        allow_images: bool | None = None,
        ephemeral: bool | None = None,
        no_secondary: bool | None = None,
        unset: Sequence[str] = (),
        told: Callable[[str], None] | None = None,
    ) -> ConfigInfo:
        """Change the settings of a model's name, and wait until its processes have them.

        They last through deploys, rollbacks and transfers, and can be set before the first deploy:
        see `idunno docs config`. What is not given stays, and variables, secrets, ports and hosts
        are added to the present ones. `unset` first removes keys, such as "memory" or "env.MODE".

        The name gets its own copies of your `secrets`, and those in `env_file`. `memory` limits
        each process, as in "2GB". `health` is a path of the web app. Only admins add `hosts`, or
        make them `public`. An app keeps up to `volume_size` (10 GB) of files, and `volumes` adds
        paths that are kept as a whole: see `idunno docs volumes`. `told` gets notices.
        A new path takes over what the app has written there. With `ephemeral`, the app keeps no
        other files, and restarts without those that it has kept so far. With `no_secondary`, no
        second worker gets its writes: they are faster, but the latest are lost with its machine.

        `cache_dirs` adds folders of its container that each worker keeps, up to `cache_size`
        (200 GB) in all: see `idunno docs reference/containers`.

        A process has `load_timeout` for its start, `request_timeout` for one call, and
        `stop_timeout` for its shutdown, each in seconds or as in "15m". They override model.toml.
        After `sleep_after` without work, its processes end until the next request.

        `links` adds deployments that its container may call, as in "api:8000" or
        "backend=api:8000": see `idunno docs links`.
        With an admin's `allow_images`, its owners' containers run on nodes that take only admins'.

        Raises InvalidArgument, PermissionDenied, Conflict, and ModelFailed if the model does not
        load with the new settings: they are stored all the same, and the old processes serve on.

        >>> await cluster.set_config("digits", memory="2GB")
        >>> await cluster.set_config("digits", unset=["memory"])
        """
        from idunno.features.config.client.sources import replacing_versions
        from idunno.planner.runs.options import as_names

        variables, names = checked_variables(env or {}), set(map(check_name, as_names(secrets)))
        in_file = await asyncio.to_thread(read_env_file, Path(env_file)) if env_file else {}
        values = {name: value for name, value in in_file.items() if name not in variables and name not in names}
        given = ModelConfig(
            env=variables,
            secrets=tuple(sorted({*names, *values})),
            network=checked_ports(network),
            links=links_setting(as_names(links)),
            memory=size_bytes("memory", memory),
            workers=workers,
            min_workers=min_workers,
            max_workers=max_workers,
            health=health,
            hosts=tuple(map(normal_host, as_names(hosts))),
            public=public or False,
            keep_logs=keep_logs or False,
            volumes=tuple(map(normal_path, as_names(volumes))),
            volume_size=size_bytes("volume_size", volume_size),
            cache_dirs=tuple(map(normal_folder, as_names(cache_dirs))),
            cache_size=size_bytes("cache_size", cache_size),
            load_timeout=timeout_seconds("load_timeout", load_timeout),
            request_timeout=timeout_seconds("request_timeout", request_timeout),
            stop_timeout=timeout_seconds("stop_timeout", stop_timeout),
            sleep_after=timeout_seconds("sleep_after", sleep_after),
            allow_images=allow_images or False,
            ephemeral=ephemeral or False,
            no_secondary=no_secondary or False,
        )
        switches = {
            "public": public,
            "keep-logs": keep_logs,
            "allow-images": allow_images,
            "ephemeral": ephemeral,
            "no-secondary": no_secondary,
        }
        turned_off = [key for key, value in switches.items() if value is False]
        change = api.ChangeConfig(model, given, new_request(), (*as_names(unset), *turned_off), values)
        check_label("model", model)
        _check_types(given)
        return await change_config(self, await replacing_versions(self, change), told)


async def change_config(client: Base, change: api.ChangeConfig, told: Callable[[str], None] | None) -> ConfigInfo:
    """Store the change, and wait for the processes. Raises as `set_config` does."""
    from idunno.features.config.client.sources import config_info
    from idunno.features.discarded.client.settling import keeping_files
    from idunno.features.discarded.client.takeover import report_takeover
    from idunno.features.stops.client import reporting_kills

    model = check_label("model", change.model)
    _check_types(change.given)
    deadline = client._deadline(DEPLOY_S)
    async with keeping_files(client, model, deadline), reporting_kills(client, model, told or log.warning, deadline):
        done = await client._change_routes(api.SET_CONFIG, change)
        info = await config_info(client, model)
        deadline.extend_default(info.config.load_timeout)
        for text in done.notes:
            (told or log.info)(text)
        for text in (*done.warnings, *_overridden(info, change.given)):
            (told or log.warning)(f"warning: {text}")
        ask = partial(client._call, api.CONFIG_RESTARTS, ByModel(model))
        failure = await wait_for_restarts(ask, deadline, "the settings are stored", told or log.info)
        if failure:
            raise ModelFailed(
                f"the settings are stored, but {failure}; correct them with `idunno config {model}`, "
                "because a node that restarts has only the new ones"
            )
    if done.takeover:
        await report_takeover(client, model, done.takeover, told or log.info)
    return info


def _check_types(given: ModelConfig) -> None:
    try:
        msgspec.msgpack.decode(msgspec.msgpack.encode(given), type=ModelConfig)
    except (msgspec.ValidationError, TypeError, OverflowError, UnicodeError) as error:
        raise InvalidArgument(f"a setting has a wrong value ({error}): see `idunno docs config`") from None


def _overridden(info: ConfigInfo, given: ModelConfig) -> Iterator[str]:
    keys = entries(given)
    if lost := [one.key for one in info.settings if one.source == CONFIG and one.overridden_by and one.key in keys]:
        yield f"version {info.version} has its own {some_of(lost)}, from a cluster file or before `idunno upgrade`"
