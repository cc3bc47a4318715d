"""The command lines of web servers: which options idunno applies, and which change no response."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from idunno.models.hosted.web import THREADS_MAX
from idunno.planner.starts.shell import ASSIGNMENT, Words, words_of

PYTHON: Final = "python"
SEVERAL: Final = 2
"""Stands for a number of workers that depends on the machine's CPUs."""
_THREADS: Final = {
    "gunicorn": 1,
    "uwsgi": 1,
    "waitress": 4,
    **dict.fromkeys(("uvicorn", "hypercorn", "daphne", "granian", "flask", "fastapi", "quart", "runserver"), 0),
}
"""Each server's default. 0: it sets no limit."""
_WORKER_VARIABLES: Final = {
    "gunicorn": ("WEB_CONCURRENCY",),
    "fastapi": ("WEB_CONCURRENCY",),
    "uvicorn": ("WEB_CONCURRENCY", "UVICORN_WORKERS"),
}
_SHORT: Final = {
    "gunicorn": {"w": "workers", "k": "worker_class", "c": "config", "e": "env", "t": "timeout", "n": "name"},
    "hypercorn": {"w": "workers", "c": "config"},
    "uwsgi": {"p": "processes", "w": "module", "s": "socket", "M": "master"},
    "flask": {"A": "app", "e": "env_file"},
    "": {"b": "bind", "h": "host", "p": "port"},
}
_TAKES_NO_VALUE: Final = re.compile(
    r"no_?\w+|with(out)?_threads|reload|preload|factory|call|debug(ger)?|daemon|proxy_headers|access_log|use_colors"
    r"|capture_output|enable_\w+|reuse_port|master|vacuum|die_on_term|lazy_apps|insecure|(server|date)_header"
)
TARGET_OPTIONS: Final = ("app", "wsgi_app", "module", "wsgi_file", "entrypoint")
_APPLIED: Final = (*TARGET_OPTIONS, "chdir", "app_dir", "pythonpath", "factory", "call", "callable")
_HARMLESS: Final = re.compile(
    # Where it listens, what it logs, and how it manages connections and processes.
    r"host(name)?|port|bind|listen(er)?|uds|fd|(http_|unix_|chmod_)?socket|http|reuse_port|backlog|loop|ws\w*"
    r"|\w*log(?!in)\w*|capture_output|enable_(stdio_inheritance|threads)|(no_)?use_colors|quiet|ident|statsd_\w+"
    r"|(no_?|use_)?(reload|debugger)\w*|no_debug|preload(_app)?|lazy_apps|master|vacuum|die_on_term|daemon|pid(file)?"
    r"|\w*keep_?alive|\w*graceful\w*|\w*max_requests\w*|worker_(tmp_dir|connections)|(proc_)?name|user|group|umask"
    r"|proxy_headers|(no_)?(server|date)_header|with_threads|interface|allow_unsafe_werkzeug|tmp_upload_dir"
)
_OWN_WORKERS: Final = re.compile(r"sync|gthread|asgi|.*Uvicorn\w*Worker")
_FIRST_BYTE_S: Final = 30
"""How long a gateway waits for a response, unless model.toml has a timeout."""


@dataclass(frozen=True, slots=True)
class Option:
    """A setting of a server, from its command line, its configuration file or its run call."""

    source: str
    name: str
    """With underscores, as in "root_path"."""
    value: str
    text: str
    """As the project has written it."""


@dataclass(frozen=True, slots=True)
class Invocation:
    """The start of a server, or of a Python script."""

    program: str
    arguments: Words
    """The positional ones. Of PYTHON: FILE or `-m` MODULE, and all that follows."""
    options: tuple[Option, ...] = ()

    def value(self, *names: str) -> str | None:
        """That of the last option with one of these names."""
        return next((one.value for one in reversed(self.options) if one.name in names), None)

    @property
    def workers(self) -> int:
        """0: it does not say."""
        return _count(self.value("workers", "processes") or "")

    @property
    def threads(self) -> int:
        """0: it sets no limit. One thread is safe where their number is not known."""
        worker_class = self.value("worker_class") or "sync"
        if self.program == "gunicorn" and worker_class not in ("sync", "gthread"):
            return 0 if _OWN_WORKERS.fullmatch(worker_class) else 1
        if self.value("without_threads", "nothreading") is not None:
            return 1
        if (threads := self.value("threads", "blocking_threads")) is not None:
            return min(_count(threads) or 1, THREADS_MAX)
        return _THREADS.get(self.program, 0)

    def unapplied(self, timeout_s: float | None) -> list[Option]:
        """The options that may change a response. `timeout_s`: that of model.toml."""
        return [one for one in self.options if not _is_met(one, timeout_s)]


def invocation(source: str, words: Words) -> Invocation | None:
    """None for another program. What precedes it, such as `poetry run`, is skipped."""
    words = tuple(word for word in words if not re.match(r"[\d&]?[<>]", word))  # a redirection
    for at, word in enumerate(words):
        program, rest = _program(word), words[at + 1 :]
        if program == PYTHON:
            return _of_python(source, rest)
        if program in _THREADS and program != "runserver":  # that is an argument of manage.py
            return _of_server(source, program, rest)
        if word.endswith(".py") and (at == 0 or words[at - 1] == "run") and words[0] != "streamlit":
            return _of_python(source, words[at:])
        if word in ("install", "add", "echo", "printf"):
            break
    return None


def default_options(source: str, program: str, env: Mapping[str, str]) -> list[Option]:
    """The number of workers that a server takes from its environment."""
    names = (name for name in _WORKER_VARIABLES.get(program, ()) if name in env)
    return [Option(source, "workers", env[name], f"{name}={env[name]}") for name in names]


def gunicorn_arguments(source: str, env: Mapping[str, str]) -> tuple[Option, ...]:
    """The options that override gunicorn's configuration file, but not its command line."""
    return _of_server(source, "gunicorn", words_of(env.get("GUNICORN_CMD_ARGS", ""))).options


def _program(word: str) -> str:
    return posixpath.basename(word).rstrip("0123456789.").removesuffix("-serve")


def _of_python(source: str, words: Words) -> Invocation | None:
    rest, options = list(words), []
    while rest and rest[0].startswith("-") and rest[0] not in ("-m", "-c"):
        flag = rest.pop(0)
        value = rest.pop(0) if flag in ("-W", "-X") and rest else ""
        if not re.fullmatch(r"-[uBqs]+", flag):
            options.append(Option(source, flag, value, f"python {flag} {value}".strip()))
    match rest:
        case ["-m", "runserver", *_]:
            return Invocation(PYTHON, tuple(rest), tuple(options))
        case ["-m", name, *arguments] | [_, "runserver" as name, *arguments] if name in _THREADS:
            server = _of_server(source, name, tuple(arguments))
            positional = server.arguments if rest[0] == "-m" else (rest[0],)
            return Invocation(name, positional, (*options, *server.options))
        case [] | ["-c", *_] | ["-m"]:
            return None
    return Invocation(PYTHON, tuple(rest), tuple(options))


def _of_server(source: str, program: str, words: Words) -> Invocation:
    rest, arguments, options = list(words), [], []
    short_names = _SHORT[""] | _SHORT.get(program, {})
    while rest:
        text = rest.pop(0)
        if text.startswith("--"):
            name, _, value = text[2:].partition("=")
        elif text.startswith("-") and len(text) > 1:
            name, value = short_names.get(text[1], text[1]), text[2:].lstrip("= ")
        else:
            arguments.append(text)
            continue
        name = name.replace("-", "_")
        is_followed = bool(rest) and not re.match(r"-\D", rest[0])
        if is_followed and not value and "=" not in text and not _TAKES_NO_VALUE.fullmatch(name):
            value = rest.pop(0)
            text = f"{text} {value}"
        options.append(Option(source, name, value, text))
    return Invocation(program, tuple(arguments), tuple(options))


def _count(text: str) -> int:
    """0: it is not known."""
    if re.fullmatch(r"[0-9]{1,6}", text):
        return int(text)
    return SEVERAL if re.search("cpu_count|nproc", text) else 0


def _is_met(option: Option, timeout_s: float | None) -> bool:
    match option.name:
        case "workers" | "processes" | "threads" | "blocking_threads":
            return _count(option.value) > 0
        case "worker_class":
            return bool(_OWN_WORKERS.fullmatch(option.value))
        case "timeout":
            return timeout_s is not None or 0 < _count(option.value) <= _FIRST_BYTE_S
        case "env":  # it is listed with the other variables
            return bool(ASSIGNMENT.fullmatch(option.value))
        case "lifespan":
            return option.value != "off"
        case "without_threads" | "nothreading":
            return True
    return option.name in _APPLIED or option.value == "None" or bool(_HARMLESS.fullmatch(option.name))
