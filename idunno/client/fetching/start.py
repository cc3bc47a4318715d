"""The start of a project with a network, which the sandbox and a container each implement."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from idunno.models.fetched.archives import Added
from idunno.models.fetched.warm import WarmRequest
from idunno.models.findings import Finding
from idunno.planner.runs.spec import RunSpec

STEP_S: Final = 3600.0
"""For the start, and for each request. Any of them may download gigabytes."""


@dataclass(frozen=True, slots=True)
class StartSettings:
    """What that start gets."""

    spec: RunSpec
    # The user's settings for proxies and hubs, the version's variables, and the named secrets.
    variables: Mapping[str, str] = field(repr=False)
    certificates: bytes = field(repr=False)  # the bundle for CERTIFICATE_VARIABLES; b"": the user has none
    scratch: Path  # a private folder, which lasts until the files are stored
    timeout_s: float  # of each step
    inform: Callable[[str], None]
    on_line: Callable[[str], None]  # takes each line that the project prints
    on_refusal: Callable[[Finding], None] = lambda finding: None  # `inform` gets its sentence


CERTIFICATE_VARIABLES: Final = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")


class Response(NamedTuple):
    """A response that has been read to its end."""

    status: int
    start: bytes = b""  # of its body
    location: str = ""


class Started(Protocol):
    """A project that has loaded, in the sandbox with its `example`. The caller sets the deadlines,
    and masks the secrets in errors. Each method may raise ModelFailed."""

    async def send(self, request: WarmRequest) -> Response:
        """Only a model that is no web app gets requests without a target."""

    async def run_python(self, code: str) -> str:
        """Run it with the project's packages and variables. Returns why it failed, or ""."""

    async def activity(self) -> int:
        """A number that changes while the project downloads."""

    async def finish(self) -> list[Added]:
        """Stop the project, and return all that it has added. The content lasts as long as the
        block that has started it."""
