"""A service of Compose, after all files are merged."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from idunno.models.hosted.devices import CARDS_MAX
from idunno.planner.compose.merging import Definition, Mount, items, long_form, mapping, path_in, scalar
from idunno.planner.compose.values import EMPTY, Origin, Unreadable, Use, Value, lookup

RUN_SETTINGS: Final = ("stop_grace_period", "stop_signal", "init", "shm_size")
RESERVED_DEVICES: Final = ("deploy", "resources", "reservations", "devices")
PORTS_MAX: Final = 100
"""Of one range."""
_PORTS: Final = re.compile(r"(?:.*:)?([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/tcp)?", re.IGNORECASE)
_QUOTED: Final = r"""\\.|"(?:\\.|[^"\\])*+"|'[^']*+'"""
_BEFORE_OPERATOR: Final = re.compile(rf"(?:{_QUOTED}|[^;&|<>])*+", re.DOTALL)
_WORD: Final = re.compile(rf"(?:{_QUOTED}|[^ \t\r\n])++", re.DOTALL)
_PIECE: Final = re.compile(rf"{_QUOTED}|.", re.DOTALL)


@dataclass(frozen=True, slots=True)
class CommandLine:
    """A `command` or `entrypoint`, in the three forms of a Value."""

    words: tuple[str, ...] = field(default=(), repr=False)
    shown: tuple[str, ...] = ()
    written: tuple[str, ...] = ()
    uses: frozenset[Use] = frozenset()
    is_set: bool = False  # an empty one clears the image's
    is_cut: bool = False  # Compose runs no shell, and drops all from an unquoted `&&` or `>` on


@dataclass(frozen=True, slots=True)
class ServiceBuild:
    """The `build` of a service. Paths are from the project's top."""

    context: Value
    dockerfile: Value
    target: Value
    arguments: Mapping[str, Value]


@dataclass(frozen=True, slots=True)
class Service:
    """What idunno reads of a service. `definition` has all its keys."""

    name: str
    definition: Definition = field(repr=False)
    variables: Mapping[str, Value] = field(repr=False, compare=False)  # those of its interpolation
    image: Value
    build: ServiceBuild | None
    entrypoint: CommandLine
    command: CommandLine
    environment: Mapping[str, Value]
    env_files: list[Value]
    working_dir: Value
    ports: tuple[int, ...]  # the container's, for TCP; the published ones first
    mounts: list[Mount]
    profiles: list[Value]
    depends_on: list[str]
    run_settings: Mapping[str, object]  # a bad one is only a warning
    has_gpu: bool  # of any vendor
    gpus: int  # NVIDIA's; 1 if it asks for all
    conflicts: tuple[str, ...] = ()  # the warnings about `--env-file`


def service_of(name: str, definition: Definition, directory: str, variables: Mapping[str, Value]) -> Service:
    """`definition`: a normalized one. Raises Unreadable."""
    get = definition.get
    return Service(
        name=name,
        definition=definition,
        variables=variables,
        image=scalar(get("image"), "image"),
        build=None if get("build") is None else _build(definition["build"], directory, variables),
        entrypoint=_command_line(get("entrypoint"), "entrypoint"),
        command=_command_line(get("command"), "command"),
        environment=_resolved(get("environment") or {}, variables),
        env_files=list(dict.fromkeys(one["path"] for one in items(get("env_file")))),
        working_dir=scalar(get("working_dir"), "working_dir"),
        ports=tuple(dict.fromkeys(_ports([*items(get("ports")), *items(get("expose"))]))),
        mounts=list(mapping(get("volumes"), "volumes").values()),
        profiles=[scalar(one, "profiles") for one in items(get("profiles"))],
        depends_on=list(mapping(get("depends_on"), "depends_on")),
        run_settings={key: get(key) for key in RUN_SETTINGS if get(key) is not None},
        has_gpu=_names_device(definition, r"gpu|nvidia|/dev/(dri|kfd)"),
        gpus=_gpus(definition),
    )


def values_in(node: Any) -> Iterator[Value]:
    """All scalars below a node."""
    if isinstance(node, Value):
        yield node
    elif isinstance(node, dict | list):
        for child in node.values() if isinstance(node, dict) else node:
            yield from values_in(child)


def node_at(node: Any, *path: str) -> Any:
    """None if there is none."""
    for key in path:
        node = node.get(key) if isinstance(node, dict) else None
    return node


def is_unset(value: Value) -> bool:
    """Whether it is empty for the lack of a variable."""
    return not value.text and bool(value.names(Origin.UNSET, Origin.REQUIRED))


def _build(build: Definition, directory: str, variables: Mapping[str, Value]) -> ServiceBuild:
    context = build.get("context") or path_in(directory, EMPTY)
    file = scalar(build.get("dockerfile"), "dockerfile")
    file = file if file.text else Value.literal("Dockerfile")
    dockerfile = Value(path_in(context.text, file).text, path_in(context.shown, file).shown, file.written)
    return ServiceBuild(
        context=context,
        dockerfile=EMPTY if "dockerfile_inline" in build else dockerfile,
        target=scalar(build.get("target"), "target"),
        arguments=_resolved(build.get("args", {}), variables),
    )


def _resolved(declared: Mapping[str, Value | None], variables: Mapping[str, Value]) -> dict[str, Value]:
    return {name: value or lookup(name, variables) for name, value in declared.items()}


def _command_line(node: Any, key: str) -> CommandLine:
    if node is None:
        return CommandLine()
    if isinstance(node, list):
        values = [scalar(one, key) for one in node]
        return CommandLine(
            words=tuple(one.text for one in values),
            shown=tuple(one.shown for one in values),
            written=tuple(one.written for one in values),
            uses=frozenset(use for one in values for use in one.uses),
            is_set=True,
        )
    line = scalar(node, key)
    try:
        words = _split(line.text)
        shown = _split(line.shown)
    except ValueError:
        raise Unreadable(f"`{key}` has a quote that is not closed") from None
    is_cut = not _BEFORE_OPERATOR.fullmatch(line.text)
    return CommandLine(words, shown, _written_words(line.written), line.uses, is_set=True, is_cut=is_cut)


def _written_words(line: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(line))
    except ValueError:  # the quote is in an unused default
        return (line,)


def _split(line: str) -> tuple[str, ...]:
    """As go-shellwords, where a backslash escapes any character, also in double quotes."""
    kept = _BEFORE_OPERATOR.findall(line)[0]
    if line[len(kept) :].startswith(">"):
        kept = re.sub(r"\s[0-9]+\Z", "", kept)  # as in `2>&1`
    return tuple(_PIECE.sub(_unquoted, word) for word in _WORD.findall(kept))


def _unquoted(piece: re.Match[str]) -> str:
    if piece[0] in ("'", '"', "\\"):
        raise ValueError("it is not closed")
    if piece[0].startswith("'"):
        return piece[0][1:-1]
    text = piece[0][1:-1] if piece[0].startswith('"') else piece[0]
    return re.sub(r"(?s)\\(.)", lambda found: {"n": "\n", "t": "\t"}.get(found[1], found[1]), text)


def _ports(declared: list[Any]) -> Iterator[int]:
    for port in (long_form(one, "target") for one in declared):
        found = _PORTS.fullmatch(scalar(port.get("target"), "ports").text)
        if found and scalar(port.get("protocol"), "ports").text in ("", "tcp"):
            first, last = int(found[1]), int(found[2] or found[1])
            yield from range(max(first, 1), min(last, 65535) + 1)[:PORTS_MAX]


def _names_device(definition: Definition, pattern: str) -> bool:
    devices = values_in([node_at(definition, *RESERVED_DEVICES), definition.get("devices"), definition.get("runtime")])
    return bool(definition.get("gpus")) or any(re.search(pattern, one.text) for one in devices)


def _gpus(definition: Definition) -> int:
    if not _names_device(definition, r"^gpu$|nvidia"):
        return 0
    requests = [*items(node_at(definition, *RESERVED_DEVICES)), *items(definition.get("gpus"))]
    counts = [value.text for one in requests for value in values_in(node_at(one, "count"))]
    named = [len(items(node_at(one, "device_ids"))) for one in requests]
    return min(max(1, sum(named), *(int(text) for text in counts if re.fullmatch("[0-9]{1,4}", text))), CARDS_MAX)
