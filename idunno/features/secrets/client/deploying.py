"""The variables, secrets and ports of a deploy."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from blake3 import blake3

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.serving.stored import previous_version
from idunno.features.secrets import api
from idunno.models.hosted.access import Access, checked_ports
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.variables import READ_AT_START, check_name, checked_variables
from idunno.models.kinds import FoundModel, kind
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.options import NO_PREVIOUS, Previous, ProjectOptions
from idunno.planner.runs.spec import RunSpec
from idunno.wire.calls import Empty


@dataclass(frozen=True, slots=True)
class Provisions:
    """What a version's code gets beside its files, from its deployer and from its name."""

    access: Access
    env_file: api.SealedEnv
    config: ModelConfig  # of the name
    previous: Previous = NO_PREVIOUS
    values: Mapping[str, str] = field(default_factory=dict, repr=False)  # those that `env_file` seals

    def fingerprint(self, of_model: str) -> str:
        """The same model with another .env file is another deploy. The result is public."""
        if not of_model or not self.env_file.sealed:
            return of_model
        return blake3(of_model.encode() + self.env_file.sealed).hexdigest(16)

    def check_source(self, source: str, followed: str = "") -> None:
        """A client stores what it fetches as its user's files, whoever has written it. `followed`:
        the alias in a cluster file. Raises PermissionDenied."""
        if not followed and not source.startswith("sdfs:"):
            return
        way = f"name its version, {source}" if followed else "fetch it with `idunno get`, and deploy your copy"
        refusal = f"others may change {followed or source}, so it gets no secrets or ports"
        if self.access:
            raise PermissionDenied(f"{refusal}: {way}")
        if self.config.has_access:
            raise PermissionDenied(f"{refusal}, and no links, but the settings of this name have some: {way}")


async def provisions_of(
    client: Base, model: str, project: ProjectOptions, secrets: Sequence[str], ports: Sequence[int], config: ModelConfig
) -> Provisions:
    """Checks them before anything is uploaded. Raises InvalidArgument, NotFound,
    OSError."""
    names = sorted(set(map(check_name, secrets)))
    if twice := [name for name in checked_variables(project.env) if name in names]:
        raise InvalidArgument(f"{some_of(twice)} is both a variable and a secret: give it once")
    values = await asyncio.to_thread(read_env_file, project.env_file) if project.env_file else {}
    values = {name: value for name, value in values.items() if name not in project.env and name not in names}
    access = Access(tuple(names), checked_ports(ports), tuple(values))
    await check_has_secrets(client, names)
    sealed = await client._call(api.SEAL_ENV, api.EnvFile(model, values)) if values else api.SealedEnv()
    return Provisions(access, sealed, config, await previous_version(client, model), values)


async def with_secrets(client: Base, model: str, provisions: Provisions, secrets: Mapping[str, str]) -> Provisions:
    """Seals the secrets of a FoundModel with the others. Raises InvalidArgument."""
    values = checked_variables({**provisions.values, **secrets})
    if values == provisions.values:
        return provisions
    access = Access(provisions.access.secrets, provisions.access.ports, tuple(values))
    sealed = await client._call(api.SEAL_ENV, api.EnvFile(model, values))
    return replace(provisions, access=access, env_file=sealed, values=values)


async def check_has_secrets(client: Base, names: Sequence[str]) -> None:
    """Raises NotFound unless the caller has set all of these."""
    known = (await client._call(api.SECRETS, Empty())).secrets if names else []
    if missing := sorted(set(names) - {secret.name for secret in known}):
        raise NotFound(f"you have no secret {some_of(missing)}: run `idunno secret set {missing[0]}`")


def check_variables(found: FoundModel, spec: RunSpec) -> None:
    """Raises InvalidArgument if the version's own are invalid, or if no code would read them."""
    if not checked_variables(spec.own_variables) and not spec.flags.access.secret_names:
        return
    if found.conversion is not None or not kind(found.runtime).runs_code:
        raise InvalidArgument(
            f"a model of kind {found.runtime} runs no code of yours: deploy it without variables and secrets"
        )


def late_variables_note(spec: RunSpec) -> str:
    """A note on the variables that are read before they are set; "" if there are none."""
    late = [name for name in (*sorted(spec.variables), *spec.secrets) if READ_AT_START.fullmatch(name)]
    if not late or spec.launch.container is not None:
        return ""
    return f"{some_of(late)} may have no effect: variables are set after Python and NumPy have started"
