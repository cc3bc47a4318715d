"""The variables, secrets and ports of a deploy."""

from __future__ import annotations

import asyncio
import dataclasses
import json
from collections.abc import Sequence
from dataclasses import dataclass

from blake3 import blake3

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.features.secrets import api
from idunno.features.secrets.client.env_files import read_env_file
from idunno.features.secrets.core.variables import READ_AT_START, check_name, checked_variables
from idunno.models import model_toml
from idunno.models.access import Access, checked_ports
from idunno.models.kinds import FoundModel, kind
from idunno.models.kinds.files import made_file
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.launch import launch_in
from idunno.models.projects.options import ProjectOptions
from idunno.wire.calls import Empty


@dataclass(frozen=True, slots=True)
class Provisions:
    """What a deployer gives a version's code beside its files."""

    project: ProjectOptions
    access: Access
    env_file: api.SealedEnv

    def fingerprint(self, of_model: str) -> str:
        """The same model with other values is another deploy. Every user can read the result."""
        if not of_model or not (self.project.env or self.env_file.sealed):
            return of_model
        plain = json.dumps([of_model, sorted(self.project.env.items())])
        return blake3(plain.encode() + self.env_file.sealed).hexdigest(16)

    def check_source(self, source: str, followed: str = "") -> None:
        """A client stores what it fetches as its user's files, whoever has written it. `followed`:
        the alias in a cluster file. Raises PermissionDenied."""
        if self.access and (followed or source.startswith("sdfs:")):
            way = f"name its version, {source}" if followed else "fetch it with `idunno get`, and deploy your copy"
            raise PermissionDenied(f"others may change {followed or source}, so it gets no secrets or ports: {way}")

    def added_to(self, found: FoundModel) -> FoundModel:
        """The model with the plain variables, and without the .env file. Raises InvalidArgument,
        OSError."""
        files = {file.name: file for file in found.files if not self._is_env_file(file)}
        in_toml = model_toml.read(_content(files[model_toml.NAME])).env if model_toml.NAME in files else {}
        names = [*checked_variables({**in_toml, **self.project.env}), *self.access.secret_names]
        if not names and len(files) == len(found.files):
            return found
        if found.conversion is not None or not kind(found.runtime).runs_code:
            raise InvalidArgument(
                f"a model of kind {found.runtime} runs no code of yours: deploy it without variables and secrets"
            )
        content = _content(files[ENTRY]) if ENTRY in files else b'{"entry": "", "api": ""}'
        if not self.project.env.items() <= launch_in(content).env.items():
            entry = json.loads(content)
            entry.setdefault("launch", {}).setdefault("env", {}).update(sorted(self.project.env.items()))
            files[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
        notes = list(found.notes)
        if late := [name for name in names if READ_AT_START.fullmatch(name)]:
            notes.append(f"{some_of(late)} may have no effect: variables are set after Python and NumPy have started")
        version = max(found.machine_version, api.SINCE)
        return dataclasses.replace(found, files=list(files.values()), notes=notes, machine_version=version)

    def _is_env_file(self, file: ModelFile) -> bool:
        return file.path is not None and self.project.env_file is not None and file.path.samefile(self.project.env_file)


def _content(file: ModelFile) -> bytes:
    return file.content if file.path is None else file.path.read_bytes()


async def provisions_of(
    client: Base, model: str, project: ProjectOptions, secrets: Sequence[str], ports: Sequence[int]
) -> Provisions:
    """Checks them before anything is uploaded. Raises InvalidArgument, Incompatible, NotFound,
    OSError."""
    names = sorted(set(map(check_name, [secrets] if isinstance(secrets, str) else secrets)))
    if twice := [name for name in checked_variables(project.env) if name in names]:
        raise InvalidArgument(f"{some_of(twice)} is both a variable and a secret: give it once")
    values = await asyncio.to_thread(read_env_file, project.env_file) if project.env_file else {}
    values = {name: value for name, value in values.items() if name not in project.env and name not in names}
    access = Access(tuple(names), checked_ports(ports), tuple(values))
    if access:
        await client._check_upgraded(api.SINCE, "a version with secrets or a network")
    known = (await client._call(api.SECRETS, Empty())).secrets if names else []
    if missing := sorted(set(names) - {secret.name for secret in known}):
        raise NotFound(f"you have no secret {some_of(missing)}: run `idunno secret set {missing[0]}`")
    sealed = await client._call(api.SEAL_ENV, api.EnvFile(model, values)) if values else api.SealedEnv()
    return Provisions(project, access, sealed)
