# What a plan or a run has found out about a project, and what would remedy it.
#
# Rule 1: code decides by a finding's kind, subject and remedy. Its text is only shown.
# Rule 2: findings cross the wire. So a kind or a gain may be one that this release does not know,
#         and their values must not be reworded.
from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import TypeVar

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line

E = TypeVar("E", bound=BaseException)


class Kind(StrEnum):
    """What a finding is about."""

    # Declarations that are not applied.
    BASE_IMAGE = "base image"
    BUILD_STEP = "build step"
    COMMAND = "command"
    ENV_FILE = "env file"
    SERVICE = "service"
    SETTING = "setting"
    SYSTEM_PACKAGES = "system packages"
    VARIABLE = "variable"
    VOLUME = "volume"
    # What the project has, or lacks.
    MISSING_FILE = "missing file"
    MODEL_STORE = "model store"  # the start fails without it
    OWN_SERVER = "own server"
    UNLISTED_IMPORTS = "unlisted imports"
    UNSETTLED = "unsettled"  # only its owner can decide it, so a deploy is refused
    GUESS = "guess"  # from its source code
    # What a run has shown.
    FAILED_LOAD = "failed load"
    REFUSED_CALL = "refused call"  # a connection or a download
    REFUSED_PROGRAM = "refused program"
    REJECTED_HOSTS = "rejected hosts"  # by the app; the subject has them, with commas
    OTHER = "other"


class Gain(StrEnum):
    """What a project gets in a container, and not in the sandbox."""

    OWN_SERVER = "its own server"
    PYTHON = "its own Python"
    OLDER_PYTHON = "an older Python"
    SYSTEM_PACKAGES = "system packages"
    ANY_PACKAGES = "packages from any source"
    VARIABLES = "its variables"
    COMMANDS = "its own commands"
    FILE_SYSTEM = "its own file system"
    PROGRAMS = "child processes"
    WEBSOCKETS = "WebSockets"
    VOLUME_PATH = "its volume's path"
    LINKS = "links to other deployments"
    IMPORTED = "the packages that it imports"
    IMPLIED = "the packages that its code needs"
    OWN_IMAGE = "the setup of its own Dockerfile"
    PORTS = "its ports"
    GPU = "a GPU"
    CPU_TORCH = "PyTorch's CPU build"


class Remedy(msgspec.Struct, frozen=True, omit_defaults=True):
    """The options and settings that end a finding."""

    container: str = ""  # a Gain
    fetch: bool = False
    relax: bool = False
    ports: tuple[int, ...] = ()
    links: tuple[str, ...] = ()  # as `--link` takes them
    volumes: tuple[str, ...] = ()
    env: tuple[tuple[str, str], ...] = ()
    health_path: bool = False
    stop_timeout_s: int = 0
    release: bool = False
    fetch_only: tuple[str, ...] = ()
    first_script: str = ""  # of the project, which `--command` runs before the server
    python: str = ""  # of the sandbox, or of an image that idunno writes the Dockerfile for


class Offer(msgspec.Struct, frozen=True, omit_defaults=True):
    """Another deploy that a finding offers: its command, and the options that it chooses."""

    command: str
    path: str
    web: str = ""
    env_file: str = ""
    relax: bool = False
    container: bool | None = None


class Finding(msgspec.Struct, frozen=True, omit_defaults=True):
    """One fact about a project. `str` makes its sentence."""

    kind: str  # a Kind
    file: str  # "": it concerns no single one
    text: str
    remedy: Remedy = Remedy()
    subject: str = ""  # the variable, path, module or service
    public_text: str = ""  # as a version stores it, if `text` may have a credential
    offers: tuple[Offer, ...] = ()

    def __str__(self) -> str:
        sentence = f"{self.file}: {self.text}" if self.file else self.text
        return "\n\n".join(filter(None, [sentence, offered_commands(self.offers)]))

    @property
    def public(self) -> Finding:
        """As a version may store it."""
        remedy = msgspec.structs.replace(self.remedy, env=())
        return Finding(self.kind, self.file, self.public_text or self.text, remedy, self.subject)

    @classmethod
    def plain(cls, text: str, file: str = "") -> Finding:
        """One that no option remedies."""
        return cls(Kind.OTHER, file, text)

    @classmethod
    def outside_container(cls, gain: Gain, text: str, file: str = "", kind: Kind = Kind.OTHER) -> Finding:
        """One that a container would end."""
        return cls(kind, file, text, Remedy(container=gain))

    def on_one_line(self) -> Finding:
        """With a sentence that is printable, and not too long."""
        start = f"{self.file}: " if self.file else ""
        text = one_line(start + self.text).removeprefix(start)
        public_text = self.public_text and one_line(start + self.public_text).removeprefix(start)
        return msgspec.structs.replace(self, text=text, public_text=public_text)


class Refusal(InvalidArgument):
    """A project cannot be deployed in this way. `findings` has the causes."""

    def __init__(self, text: str, *findings: Finding) -> None:
        super().__init__(text)
        self.findings = findings

    @classmethod
    def of(cls, finding: Finding) -> Refusal:
        return cls(str(finding), finding)

    @classmethod
    def outside_container(cls, gain: Gain, text: str) -> Refusal:
        return cls.of(Finding.outside_container(gain, text))

    @classmethod
    def without_fetch(cls, text: str) -> Refusal:
        return cls.of(Finding(Kind.OTHER, "", text, Remedy(fetch=True)))

    @classmethod
    def offering(cls, text: str, offers: Iterable[Offer]) -> Refusal:
        return cls.of(Finding(Kind.OTHER, "", text, offers=tuple(offers)))


def check_settled(findings: Iterable[Finding]) -> None:
    """Raises Refusal if the version would run with other settings than its project means."""
    if unsettled := [one for one in findings if one.kind == Kind.UNSETTLED]:
        raise Refusal("\n".join(map(str, unsettled)), *unsettled)


def with_findings(error: E, *findings: Finding) -> E:
    """The same error, of any class, with these causes too."""
    vars(error)["findings"] = (*findings_of(error), *findings)
    return error


def findings_of(error: BaseException) -> Sequence[Finding]:
    """The causes that an error carries."""
    return getattr(error, "findings", ())


def offered_commands(offers: Sequence[Offer]) -> str:
    return "\n".join(offer.command for offer in offers)


def offers_in(findings: Iterable[Finding]) -> list[Offer]:
    return [offer for finding in findings for offer in finding.offers]


def as_json(findings: Iterable[Finding]) -> tuple[str, ...]:
    """For a public record, whose types must not depend on these."""
    return tuple(msgspec.json.encode(finding).decode() for finding in findings)


def from_json(texts: Iterable[str]) -> list[Finding]:
    """A model's process may have written anything. Its sentences are then shown as they are."""
    try:
        return [msgspec.json.decode(text, type=Finding) for text in texts]
    except msgspec.DecodeError:
        return []
