"""The variables, secrets and certificates of the start with a network."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote

from idunno.base.errors import InvalidArgument
from idunno.base.installing.certificates import system_ca_file
from idunno.client.fetching.start import CERTIFICATE_VARIABLES
from idunno.client.hub.timeouts import capped_timeouts
from idunno.models.fetched.warm import WarmRequest
from idunno.models.hosted.downloads import ONLINE_VARIABLES
from idunno.models.known.credentials import is_credential
from idunno.planner.dockerfiles.index_access import credentials_in
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.spec import RunSpec

RARE_CHARS: Final = 8
"""A shorter value may be in weights by chance."""
SECRET_CHARS_MIN: Final = 4
_ROUTE: Final = re.compile(r"(?i:(https?|all)_proxy)|HF_ENDPOINT")
_OF_THE_USER: Final = re.compile(
    rf"{_ROUTE.pattern}|(?i:no_proxy)|DO_NOT_TRACK|HF_HUB_(?!CACHE|OFFLINE|\w*(TOKEN|KEY|SECRET|PASSWORD)|ENABLE_HF_TRANSFER)\w+"
)
"""The exceptions are a folder, a credential and a package of this machine."""
_LOOPBACK: Final = re.compile(r"(?i)(^|://|@)(localhost|127\.[0-9.]+|\[::1\])(:|/|$)")
_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


@dataclass(frozen=True, slots=True, repr=False)
class StartVariables:
    """The variables, and the values that no stored file and no message may have."""

    values: dict[str, str]
    secrets: list[str]
    ordinary_secrets: list[str]  # as in Rules
    withheld: list[str]  # the names of the version's secrets that the start does not get

    def masked(self, text: str) -> str:
        for value in sorted([*self.secrets, *self.ordinary_secrets], key=len, reverse=True):
            text = text.replace(value, "***")
        return text


def start_variables(
    spec: RunSpec,
    env_file: Path | None,
    environment: Mapping[str, str],
    requests: Sequence[WarmRequest] = (),
    of_compose: Mapping[str, str] | None = None,
) -> StartVariables:
    """No client can read a cluster's secrets, so those of `--secret` come from `environment`.
    Raises InvalidArgument, OSError."""
    access = spec.flags.access
    of_user = {name: value for name, value in environment.items() if _OF_THE_USER.fullmatch(name)}
    in_file = read_env_file(env_file) if env_file else {}
    in_file = {name: value for name, value in in_file.items() if name in access.env_file}
    in_file.update(of_compose or {})
    named = {name: environment[name] for name in access.secrets if name in environment}
    values = {**of_user, **capped_timeouts(of_user), **spec.variables, **in_file, **named, **ONLINE_VARIABLES}

    credentials = [*named.values(), *(value for name, value in in_file.items() if is_credential(name, value))]
    credentials += [value for request in requests for value in request.credentials()]
    credentials += list(credentials_in(" ".join([*of_user.values(), *credentials])))
    rare = {form for value in credentials if len(value) >= RARE_CHARS for form in _forms(value)}
    ordinary = {value for value in credentials if len(value) >= SECRET_CHARS_MIN}
    ordinary |= {value for value in in_file.values() if len(value) >= RARE_CHARS}
    withheld = [name for name in spec.secrets if name not in named and name not in in_file]
    return StartVariables(values, sorted(rare), sorted(ordinary - rare), withheld)


def _forms(value: str) -> list[str]:
    """How programs write a value into files. Their output is masked line by line."""
    content = value.encode(errors="surrogateescape")
    lines = [line for line in value.splitlines() if len(line) >= 4 * RARE_CHARS]
    return [value, *lines, json.dumps(value)[1:-1], quote(content, safe=""), base64.b64encode(content).decode()]


def route_on_loopback(variables: Mapping[str, str]) -> str:
    """The name of a variable whose proxy or hub is on this machine's loopback, or ""."""
    return next((name for name, value in variables.items() if _ROUTE.fullmatch(name) and _LOOPBACK.search(value)), "")


def user_certificates(environment: Mapping[str, str]) -> bytes:
    """As in StartSettings. It has this machine's public ones too. Raises InvalidArgument."""
    content = b""
    for name in filter(environment.get, CERTIFICATE_VARIABLES):
        place = Path(environment[name])
        try:
            files = filter(Path.is_file, sorted(place.iterdir())) if place.is_dir() else [place]
            content += b"".join(file.read_bytes() for file in files)
        except OSError as error:
            raise InvalidArgument(f"{name} names {place} ({error.strerror}): correct it, or unset it") from None
    if content and (public := system_ca_file()):
        content += Path(public).read_bytes()
    return b"".join(one + b"\n" for one in dict.fromkeys(_CERTIFICATE.findall(content)))
