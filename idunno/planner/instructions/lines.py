"""Reads the `docker build` and `docker run` lines in a README, a script or a Makefile."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from idunno.models.hosted.variables import LINE_LENGTH_MAX, expanded
from idunno.planner.starts.hardware import Hardware
from idunno.planner.starts.shell import Words, assignments, words_of

LINES_MAX: Final = 100
"""Of one file."""
UNKNOWN: Final = "$?"
"""Stands for a part that the reader of a README must fill in."""
_COMMAND: Final = re.compile(r"\b(?:docker|podman) +(?:buildx +|container +|image +)?(run|build) +([^`]+)")
_ENGINE_VARIABLE: Final = re.compile(r"\$\{?\w+\}?(?= +(run|build))")
_MARKUP: Final = re.compile(r"(?m)\r|^ *> |</(code|pre)>")
_CONTINUATION: Final = re.compile(r"(\\( +#.*)?| [`^])[ \t]*\n")  # also of PowerShell and cmd
_NEXT_COMMAND: Final = re.compile(r"(?:&&|[;`])\s*(?=(?:sudo +)?(?:docker|podman))")
_DEFINITION: Final = re.compile(r"(?:export +)?(\w+) *[?:]?= *(\S+)( +#.*)?")
_ARRAY: Final = re.compile(r"=\(\n([^()]{1,4000})\)")
_QUOTED: Final = r"""(?P<quoted>'[^']*'|"[^"]*")"""
_OPTIONAL: Final = re.compile(rf"{_QUOTED}|(?<= )\[[^][]*\](?!\S)")
_PLACEHOLDER: Final = re.compile(r"<[\w/][^<>]*>|\$\{\{[^{}]*\}\}|\$\([^()]*\)|(?<![$\w])\{[\w.-]+\}|\.\.\.")
_EXAMPLE_VALUE: Final = re.compile(
    r"(?i)\$|path/to|\bexample\.(com|org)|host\.docker\.internal|(?<![a-z])your(?![a-z])"
)
_END: Final = re.compile(rf"{_QUOTED}|(;|\s([&|#]|\d?>)).*")
_SWITCH: Final = re.compile(
    r"-[ditPq]+|--(rm|detach|interactive|tty|init|privileged|read-only|publish-all|replace|quiet|no-healthcheck"
    r"|oom-kill-disable|load|push|no-cache|force-rm|squash|compress|layers)"
)
"""The options without a value."""
_LONG_NAMES: Final = {
    "-p": "--publish",
    "-v": "--volume",
    "-e": "--env",
    "-f": "--file",
    "-t": "--tag",
    "-w": "--workdir",
    "-u": "--user",
    "--net": "--network",
}
_CHANGES_APP: Final = ("--env-file", "--workdir", "--user", "--link", "--add-host")


@dataclass(frozen=True, slots=True)
class BuildLine:
    """A `docker build`. Its paths are as written."""

    source: str
    file: str  # "": the context's Dockerfile
    context: str
    tags: Words
    target: str
    arguments: Mapping[str, str]
    unset: Words = ()  # the arguments whose values it leaves to its user


@dataclass(frozen=True, slots=True)
class RunLine:
    """A `docker run`."""

    source: str
    image: str
    entrypoint: Words
    arguments: Words
    env: Mapping[str, str]
    volumes: Words  # as in Compose
    publishes: bool  # a port, so it starts a server
    device: Hardware  # the one that it passes in
    unapplied: Words = ()  # its other options that may change a response


def is_literal(word: str) -> bool:
    """Whether it is meant as it is written."""
    return word.isprintable() and not _EXAMPLE_VALUE.search(word)


def lines_in(source: str, text: str) -> list[BuildLine | RunLine]:
    found: list[BuildLine | RunLine] = []
    for verb, words in _commands(text):
        line = _run_line(source, words) if verb == "run" else _build_line(source, words)
        if line is not None:
            found.append(line)
        if len(found) == LINES_MAX:
            break
    return found


def _commands(text: str) -> Iterator[tuple[str, list[str]]]:
    """With the values of the variables that earlier lines define."""
    if "docker" not in text and "podman" not in text:
        return
    text = _CONTINUATION.sub(" ", _MARKUP.sub("", text))
    text = _ARRAY.sub(lambda array: array[1].replace("\n", " "), text)
    variables: dict[str, str] = {}
    for line in text.splitlines():
        line = line.strip()[:LINE_LENGTH_MAX].replace("`pwd`", "$PWD")
        line = re.sub(r"\$\((\w+)\)", r"${\1}", line)  # as Make writes a variable
        if definition := _DEFINITION.fullmatch(line):
            variables[definition[1]] = expanded("".join(words_of(definition[2])), variables)
        elif not line.startswith("#"):
            line = _ENGINE_VARIABLE.sub(lambda engine: expanded(engine[0], variables), line)
            for command in filter(None, map(_COMMAND.search, _NEXT_COMMAND.split(line))):
                yield command[1], list(_words(command[2], variables))


def _words(text: str, variables: Mapping[str, str]) -> Iterator[str]:
    text = _PLACEHOLDER.sub(UNKNOWN, _OPTIONAL.sub(_without_optional, f" {text}"))
    for word in words_of(_END.sub(r"\g<quoted>", text)):
        yield expanded(word, variables)


def _without_optional(part: re.Match[str]) -> str:
    """Brackets mark what may be omitted, but after an option they stand for its value."""
    is_value = re.search(r" --[\w-]+ $", part.string[: part.start()]) and not part[0].startswith("[-")
    return part["quoted"] or (UNKNOWN if is_value else "")


def _parsed(words: Sequence[str], *, is_run: bool) -> tuple[defaultdict[str, list[str]], list[str]]:
    """The values of each option, and the other words. The options of a run end at its image."""
    options, others, rest = defaultdict[str, list[str]](list), list[str](), list(words)
    while rest and not (is_run and others):
        word = rest.pop(0)
        if is_run:
            word = re.sub(r"^-[dit]+(?=[pveP])", "-", word)  # as in `-dp 80:80`
        name, has_value, value = word.partition("=")
        is_switch = {"-t": is_run, "--pull": not is_run}.get(name, _SWITCH.fullmatch(name))
        if not word.startswith("-"):
            others.append(word)
        elif word[:2] in _LONG_NAMES and len(name) > 2 and not is_switch:  # as in `-p80:80`
            options[_LONG_NAMES[word[:2]]].append(word[2:])
        else:
            takes_next = rest and not (has_value or is_switch)
            options[_LONG_NAMES.get(name, name)].append(rest.pop(0) if takes_next else value)
    return options, others + rest


def _build_line(source: str, words: Sequence[str]) -> BuildLine | None:
    options, others = _parsed(words, is_run=False)
    contexts = [word for word in others if is_literal(word)]
    if len(contexts) != 1:
        return None
    file, target = ("".join(options[name][-1:]) for name in ("--file", "--target"))
    return BuildLine(source, file, contexts[0], tuple(options["--tag"]), target, assignments(options["--build-arg"]))


def _run_line(source: str, words: Sequence[str]) -> RunLine | None:
    options, others = _parsed(words, is_run=True)
    if not others:
        return None
    return RunLine(
        source,
        image=others[0],
        entrypoint=tuple(filter(None, options["--entrypoint"][-1:])),
        arguments=tuple(others[1:]),
        env=dict(one.partition("=")[::2] for one in options["--env"]),
        volumes=tuple(map(_from_project, (*options["--volume"], *map(_as_volume, options["--mount"])))),
        publishes=bool(options["--publish"] or options["-P"]) or "host" in options["--network"],
        device=_device(options),
        unapplied=tuple(name for name in _CHANGES_APP if options[name]),
    )


def _device(options: Mapping[str, list[str]]) -> Hardware:
    if options["--gpus"] or "nvidia" in options["--runtime"] or "nvidia" in "".join(options["--device"]):
        return Hardware.NVIDIA
    return Hardware.OTHER if options["--device"] else Hardware.UNSTATED


def _as_volume(mount: str) -> str:
    fields = dict(field.partition("=")[::2] for field in mount.split(","))
    origin = fields.get("source") or fields.get("src", "")
    target = fields.get("target") or fields.get("destination") or fields.get("dst", "")
    return f"{origin}:{target}" + (":ro" if "readonly" in fields or "ro" in fields else "")


def _from_project(volume: str) -> str:
    return re.sub(r"(?i)^(\$\{?(pwd|curdir)\}?|%cd%)", ".", volume)
