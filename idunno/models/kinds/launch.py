"""How a project's code is started. The client writes this into ENTRY, and the runner reads it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding
from idunno.models.hosted.containers import Container
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.upstream import Engine

DEFAULTS_SINCE: Final = 12
"""The state machine version from which every worker sets `Launch.defaults`."""
_WITHOUT_EFFECT: Final = ("PYTHONUNBUFFERED", "PYTHONDONTWRITEBYTECODE", "PYTHONFAULTHANDLER")
"""They change no response, so a worker of 0.8.0 may leave them unset."""
GUNICORN: Final = "gunicorn"
RUNSERVER: Final = "runserver"


class Start(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a web app's own command does, and what of it idunno does not apply."""

    script: str = ""  # the file that runs as `__main__`, up to its run call; "": the app is imported
    module: str = ""  # the script's name, if it runs as with `python -m`
    arguments: tuple[str, ...] = ()  # the script's; they may name environment variables
    serves_named: bool = False  # `Launch.app` is served, whichever app the run call has
    has_other_server: bool = False  # its server is not supported, so the script runs until that opens a socket
    threads: int = 0  # for handlers; 0: the command sets no limit
    server: str = ""  # GUNICORN or RUNSERVER, which an app can notice; "": another
    pythons: dict[str, str] = {}  # the version or range that each file declares
    differences: tuple[str, ...] = ()
    findings: tuple[Finding, ...] = ()  # the same as data; release 0.6.0 stored none


class Launch(msgspec.Struct, frozen=True, omit_defaults=True):
    """The start settings of a version. Folders are relative to the model's folder."""

    app: str = ""  # of a web app: "MODULE:NAME", or "MODULE:NAME(LITERALS)" for a factory; MODULE may be a .py file
    route: str = ""  # the app's POST route that is declared free of effects
    directory: str = ""  # the working directory, which is first on sys.path unless `path` has it
    path: tuple[str, ...] = ()  # more folders for sys.path, such as "src"
    env: dict[str, str] = {}  # the variables of its deploy, unless those are settings
    defaults: dict[str, str] = {}  # the variables of the project's Dockerfile or Compose file; all others win
    workers: int = 0  # the worker processes that the project's command asks for; 0: it does not say
    start: Start | None = None  # None: it is no web app, or release 0.5.0 has stored it
    container: Container | None = None  # None: it runs in the sandbox
    engine: Engine | None = None  # of a container with `--task`

    @property
    def import_path(self) -> tuple[str, ...]:
        """Its folders on sys.path, in their order."""
        return self.path if self.directory in self.path else (self.directory, *self.path)

    @property
    def machine_version(self) -> int:
        """The state machine version from which every worker obeys it; 0 if all do."""
        return DEFAULTS_SINCE if self.defaults.keys() - _WITHOUT_EFFECT else 0


class GivenOptions(msgspec.Struct, frozen=True, omit_defaults=True):
    """The options of a deploy that Launch does not show. Only the next deploy reads them."""

    web: str = ""
    dockerfile: str = ""  # this and the next are relative to the project
    requirements: str = ""
    groups: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    relax: bool = False
    python: str = ""  # in the sandbox; a Container has its own flags
    api: str = ""
    has_foreign_code: bool = False  # as in ProjectOptions


class Entry(msgspec.Struct):
    """What ENTRY says about a project."""

    entry: str = ""  # the file of its app or model; "" in a container
    launch: Launch = msgspec.field(default_factory=Launch)
    given: GivenOptions | None = None  # None: they are not recorded, as before release 0.7.0
    api: str = ""  # its entry point, whether that was given or not

    @property
    def given_api(self) -> str:
        """Without a record of its options, only an unusual entry point counts as given."""
        if self.given is not None:
            return self.given.api
        return "" if self.api == "predict" else self.api


def launch_in(entry: bytes) -> Launch:
    """From the content of ENTRY. Raises InvalidArgument."""
    return entry_in(entry).launch


def entry_in(content: bytes) -> Entry:
    """Raises InvalidArgument."""
    try:
        return msgspec.json.decode(content, type=Entry)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidArgument(f"{ENTRY} is damaged ({error}): delete it") from None


def entry_with_env(content: bytes, env: Mapping[str, str]) -> bytes:
    """The content of ENTRY, with these as the variables of its deploy. Raises InvalidArgument."""
    launch = msgspec.structs.replace(launch_in(content), env=dict(env))
    return json.dumps({**json.loads(content), "launch": msgspec.to_builtins(launch, order="sorted")}).encode()
