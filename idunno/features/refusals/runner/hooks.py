# Sees the look-ups, connections and programs that a model's code attempts (decision 18).
#
# Rule 1: the hooks only watch. An attempt goes on as it would without them, even if they fail.
#         Only retries.py changes what a library does after a refusal.
# Rule 2: Python calls an audit hook for every `id()` and `open()`, so those must cost little.
from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial, wraps
from typing import Any, Final, TypeAlias

from idunno.features.refusals.runner import callers, probes
from idunno.features.refusals.runner.reporter import Reporter, write_to_log
from idunno.features.refusals.runner.retries import end_futile_retries
from idunno.sandbox.child import restrictions
from idunno.sandbox.child.after_import import after_import

Observer: TypeAlias = Callable[..., None]
POSTGRES_PORT: Final = 5432
_INTERNET: Final = (socket.AF_INET, socket.AF_INET6)
_TYPE_BITS: Final = 0xF
"""The others are flags, such as SOCK_NONBLOCK."""


def watch_refusals(folder: str, secrets: Iterable[str]) -> None:
    """Call it once, before the code of the model in `folder` runs."""
    if restrictions.applied is None:
        return
    reporter = Reporter(restrictions.applied, folder, secrets)
    sys.addaudithook(audit_hook(reporter))
    after_import(
        {
            "shutil": partial(_watch_which, reporter),
            # These make their attempts in C, without an audit event.
            "uvloop": partial(_watch_uvloop, reporter),
            "psycopg2": partial(_watch_psycopg2, reporter),
            "psycopg.conninfo": partial(_watch_psycopg, reporter),
            "multiprocessing.util": lambda module: _wrap(module, "spawnv_passfds", lambda *_: reporter.on_fork()),
        }
    )
    end_futile_retries(restrictions.applied)
    if reporter.has_fetched:
        after_import({"huggingface_hub.utils": partial(_watch_hub, reporter)})


def audit_hook(reporter: Reporter) -> Callable[[str, tuple[Any, ...]], None]:
    observers: dict[str, Observer] = {
        "socket.getaddrinfo": lambda host, port, *_: reporter.on_look_up(host, port),
        "socket.gethostbyname": reporter.on_look_up,
        "socket.gethostbyaddr": reporter.on_look_up,
        "socket.__new__": lambda _, family, kind, protocol: _on_new_socket(reporter, family, kind),
        "socket.connect": partial(_on_connect, reporter),
        "subprocess.Popen": lambda program, words, *_: reporter.on_program([program, *words[1:]]),
        "os.system": lambda line: reporter.on_program(["sh", "-c", line]),
        "os.exec": lambda program, *_: reporter.on_program([program]),
        "os.posix_spawn": lambda program, words, *_: reporter.on_program([program, *words[1:]]),
        "os.fork": reporter.on_fork,
        "os.forkpty": reporter.on_fork,
    }

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event in observers:
            _notify(observers[event], *arguments)

    return hook


def _notify(observer: Observer, /, *arguments: Any, **keywords: Any) -> None:
    try:
        observer(*arguments, **keywords)
    except Exception as error:  # noqa: BLE001 - rule 1; its text may have a secret
        _log_failure_once(type(error).__name__)


@cache
def _log_failure_once(error: str) -> None:
    write_to_log(f"idunno could not report what the sandbox may refuse here: {error}")


def _wrap(owner: object, name: str, observer: Observer) -> None:
    """Call `observer` before a function, if this release of its library has it."""
    if (original := getattr(owner, name, None)) is None:
        return

    @wraps(original)
    def watched(*arguments: Any, **keywords: Any) -> Any:
        _notify(observer, *arguments, **keywords)
        return original(*arguments, **keywords)

    setattr(owner, name, watched)


def _on_connect(reporter: Reporter, connecting: socket.socket, address: Any) -> None:
    if connecting.family in _INTERNET:
        reporter.on_connection(address[0], address[1])


def _on_new_socket(reporter: Reporter, family: int, kind: int) -> None:
    """A socket that cannot be created never gets as far as `connect`."""
    is_tcp = family in _INTERNET and kind & _TYPE_BITS == socket.SOCK_STREAM
    if (is_tcp and reporter.restrictions.network) or (family in _INTERNET and reporter.restrictions.has_whole_network):
        return
    frames = callers.frames()
    constructor, creator = next(frames, None), next(frames, None)
    if constructor is None or creator is None or constructor.f_locals.get("fileno") is not None:
        return  # it wraps a descriptor that exists
    connects = not callers.CONNECTS.isdisjoint(creator.f_code.co_names)
    if is_tcp and connects:
        reporter.on_connection(*callers.next_address(creator))
    elif family == socket.AF_UNIX and connects:
        reporter.on_other_socket("Unix")
    elif family in _INTERNET and not probes.is_probing_socket(creator):
        if kind & _TYPE_BITS == socket.SOCK_DGRAM:
            reporter.on_other_socket("UDP")
        elif is_tcp and callers.is_in(reporter.folder, creator):
            reporter.on_connection(None, None)


def _watch_which(reporter: Reporter, shutil: Any) -> None:
    """Code that does not find its program takes its fallback without any attempt to start it."""
    which = shutil.which

    def on_search(cmd: str, *arguments: Any, **keywords: Any) -> None:
        if which(cmd, *arguments, **keywords) is None:
            reporter.on_missing_program(cmd)

    _wrap(shutil, "which", on_search)


def _watch_hub(reporter: Reporter, utils: Any) -> None:
    observers: dict[str, Observer] = {
        "LocalEntryNotFoundError": lambda *_, **__: reporter.on_hub_miss(),
        "OfflineModeIsEnabled": lambda *_, **__: reporter.on_offline_call(),
    }
    for name, observer in observers.items():
        if (error := getattr(utils, name, None)) is not None:
            _wrap(error, "__init__", observer)


def _watch_uvloop(reporter: Reporter, uvloop: Any) -> None:
    def on_connection(
        loop: object, protocol_factory: object, host: object = None, port: object = None, **_: Any
    ) -> None:
        if host is not None:  # else it is given a connected socket
            reporter.on_connection(host, port)

    def on_unix_connection(loop: object, protocol_factory: object, path: object = None, **_: Any) -> None:
        if path is not None:
            reporter.on_other_socket("Unix")

    loop = getattr(uvloop, "Loop", None)
    _wrap(loop, "create_connection", on_connection)
    _wrap(loop, "create_unix_connection", on_unix_connection)
    _wrap(loop, "getaddrinfo", lambda loop, host, port, **_: reporter.on_look_up(host, port))
    _wrap(loop, "subprocess_exec", lambda loop, protocol_factory, *words, **_: reporter.on_program(words))
    _wrap(loop, "subprocess_shell", lambda loop, protocol_factory, cmd, **_: reporter.on_program(["sh", "-c", cmd]))


def _watch_psycopg2(reporter: Reporter, psycopg2: Any) -> None:
    _wrap(psycopg2, "_connect", lambda dsn, **_: _on_postgres(reporter, psycopg2.extensions.parse_dsn(dsn)))


def _watch_psycopg(reporter: Reporter, conninfo: Any) -> None:
    for name in ("conninfo_attempts", "conninfo_attempts_async"):
        _wrap(conninfo, name, partial(_on_postgres, reporter))


def _on_postgres(reporter: Reporter, parameters: Mapping[str, Any]) -> None:
    host = parameters.get("hostaddr") or parameters.get("host") or os.environ.get("PGHOST", "")
    ports = parameters.get("port") or os.environ.get("PGPORT", "")
    if "service" in parameters or "PGSERVICE" in os.environ:
        return  # only libpq knows the address
    if not host or host.startswith("/"):
        reporter.on_other_socket("Unix")
        return
    for port in str(ports).split(","):
        reporter.on_connection(host, port or POSTGRES_PORT)
