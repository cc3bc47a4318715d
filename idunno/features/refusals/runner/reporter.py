# Decides whether the sandbox refuses an attempt, and reports it to the log and the node.
#
# Rule 1: each port and program is reported once, and at most REFUSALS_MAX in all.
# Rule 2: a warning has no host and no argument, which may come from a secret or a row. The log has
#         the host, unless it is part of a secret. So has the advice on a link, if it is one word.
from __future__ import annotations

import os
import re
import shlex
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

from idunno.base.sockets.link_local import is_closed
from idunno.base.text import one_line
from idunno.features.refusals.runner import callers, probes
from idunno.features.refusals.runner.hub_misses import is_real_miss
from idunno.ipc import refusals
from idunno.ipc.masking import CHARACTERS_MIN, MASK
from idunno.models.findings import Gain
from idunno.models.hosted import downloads, link_advice
from idunno.models.hosted.link_advice import ANY_PORT, METADATA, ONLINE, OWN_KEYS, Advice, for_download, for_ports
from idunno.runner.interface.download_calls import is_download, is_probe
from idunno.runner.interface.network_errors import granted_ports
from idunno.sandbox.child import restrictions as of_process
from idunno.sandbox.child.restrictions import Restrictions

NAME_CHARACTERS_MAX: Final = 100
SHELLS: Final = ("sh", "bash")
DNS_PORT: Final = 53
SERVICES: Final = {"http": 80, "https": 443}
"""A process without a network cannot read /etc/services."""
NO_PROCESSES: Final = Advice(
    "a model can start only threads, unless it is a server with `--container`; see `idunno docs sandbox`",
    gain=Gain.PROGRAMS,
)


class Reporter:
    """The refusals of one process. Any thread may call it, before it makes the attempt."""

    def __init__(self, restrictions: Restrictions, folder: str, secrets: Iterable[str]) -> None:
        self.restrictions, self.folder = restrictions, folder
        self._secrets = [unquote(secret).lower() for secret in secrets]
        self._granted = granted_ports()
        self.has_fetched = downloads.FETCHED_VARIABLE in os.environ
        self._reported: set[str] = set()
        self._lock = threading.RLock()  # a signal handler may make an attempt, too

    def on_look_up(self, host: object, port: object = None) -> None:
        name = _text(host)
        if link_advice.is_service_name(name) and _number(port) and probes.needs_name_server(name):
            self.on_connection(host, port)  # even with a network, the look-up may fail before that
        if self.restrictions.network or name in ("", "0.0.0.0", "::"):  # those are for listening
            return
        if _number(port) or is_closed(name):
            self.on_connection(host, port)
        elif probes.needs_name_server(name) and not self._is_harmless(name):
            advice = link_advice.current.advice(name, 0, ANY_PORT)
            self._report("the look-up of a host name", advice, name)

    def on_connection(self, host: object, port: object) -> None:
        number, of_process.last_host = _number(port), _text(host)
        if self.restrictions.has_whole_network:
            return
        if is_closed(_text(host)) and number != DNS_PORT:  # the machine's name server may be link-local
            self._report(METADATA, OWN_KEYS, _text(host))
            return
        if number in self.restrictions.ports or self._is_harmless(_text(host)):
            return
        if downloads.is_download_host(_text(host)) or is_download(callers.frames()):
            self._report("a download", for_download(has_fetched=self.has_fetched), _text(host))
            return
        if not number:
            self._report("a connection", ANY_PORT, _text(host))
            return
        advice = link_advice.current.advice(_text(host), number, for_ports(*self._granted, number))
        self._report(f"a connection to port {number}", advice, _text(host))

    def on_hub_miss(self) -> None:
        if is_real_miss(self.folder):
            self._warn(downloads.MISSED, for_download(has_fetched=True))

    def on_offline_call(self) -> None:
        """Other calls of the hub fall back on the cache, which may then report a miss."""
        if any("huggingface_hub/inference/" in frame.f_code.co_filename for frame in callers.frames()):
            self._warn(downloads.OFFLINE_CALL, ONLINE)

    def on_other_socket(self, kind: str) -> None:
        self._report(f"a {kind} socket", Advice("a model can use only TCP, to the ports of `--network`"))

    def on_program(self, command: Sequence[Any]) -> None:
        program = program_of(command)
        if not probes.is_probing_program(program, self.folder):
            self._report(f"to start the program {self._shown(program)}", NO_PROCESSES)

    def on_missing_program(self, path: str) -> None:
        program = program_of([path])
        if not probes.is_probing_search(program, self.folder):
            self._report(f"the program {self._shown(program)}, which the code looks for", NO_PROCESSES)

    def on_fork(self) -> None:
        if not probes.is_probing_program("", self.folder):
            self._report("a child process, by fork or multiprocessing", NO_PROCESSES)

    def _is_harmless(self, host: str) -> bool:
        return self.has_fetched and (downloads.is_telemetry_host(host) or is_probe(callers.frames()))

    def _report(self, what: str, advice: Advice, host: str = "") -> None:
        self._warn(f"the sandbox refused {what}", advice, host)

    def _warn(self, what: str, advice: Advice, host: str = "") -> None:
        with self._lock:
            if what in self._reported or len(self._reported) >= refusals.REFUSALS_MAX:
                return
            self._reported.add(what)
            is_last = len(self._reported) == refusals.REFUSALS_MAX
        warning = one_line(f"{what}{callers.place_in(self.folder)}: {advice.text}")
        if is_last:
            warning += "; further refusals are not reported"
        # First, so that a reader of the log can tell this line from the model's own.
        with suppress(OSError):  # the disk is full
            refusals.append(self.restrictions.own, advice._replace(text=warning))
        write_to_log(f"warning: {warning}")
        if host:
            write_to_log(f"  the host was {self._shown(host)}")

    def _shown(self, name: str) -> str:
        """The usual mask knows only whole secrets and passwords, not the host in a secret URL."""
        lower = name.lower()
        for secret in self._secrets:
            is_part = re.search(rf"(?<![a-z\d]){re.escape(lower)}(?![a-z\d])", secret)
            if is_part or (len(secret) >= CHARACTERS_MIN and secret in lower):
                return MASK
        return one_line(name, characters_max=NAME_CHARACTERS_MAX)


def write_to_log(line: str) -> None:
    """Bypasses `sys.stderr`, which the model may have replaced."""
    os.write(2, f"{line}\n".encode(errors="replace"))


def program_of(command: Sequence[Any]) -> str:
    """The name of the program, or of the first one in a shell's command line."""
    path = _text(command[0])
    if not os.path.exists(path):
        path = path.partition(" ")[0]  # it may be a whole command line, by mistake
    program = os.path.basename(path)
    if program not in SHELLS or len(command) < 3 or _text(command[1]) != "-c":
        return program
    try:
        words = shlex.split(_text(command[2]))
    except ValueError:  # an open quote
        return program
    if words[:1] == ["cd"] and words[2:3] == ["&&"]:
        del words[:3]
    return next((os.path.basename(word) for word in words if not re.match(r"\w+=", word)), program)


def _text(value: object) -> str:
    return os.fsdecode(value) if isinstance(value, str | bytes | os.PathLike) else ""


def _number(port: object) -> int:
    """0: it is not known."""
    if isinstance(port, int):
        return port
    text = _text(port)
    return int(text) if text.isdecimal() else SERVICES.get(text, 0)
