"""Adapts a Dockerfile, so that Podman 4.3 builds what Docker would.

Podman finds a cached step by its text, before arguments are expanded, and ignores what a `RUN`
mounts. But it does compare the names of `ARG`s. So a step with such inputs gets an `ARG` before it,
whose name has their hash. No other build has that name, and the image's variables stay the same.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from blake3 import blake3

from idunno.planner.builds.context import BuildContext
from idunno.planner.builds.here_documents import HERE_DOCUMENT
from idunno.planner.starts.recipes import of_all_stages
from idunno.planner.starts.shell import words_of

CACHE_KEY: Final = "idunno_cache_"
_BACKTICK_ESCAPE: Final = re.compile(r"(?i)(#.*\n)*#\s*escape\s*=\s*`")
_PARTS: Final = re.compile(r"\s*(\w*)\s*((?:--\S+\s+)*)(.*)", re.DOTALL)
_VARIABLE: Final = re.compile(r"\$\{?(\w+)")


class _Instruction:
    """An instruction with its continuations, or a line without one."""

    def __init__(self, text: str, joined: str) -> None:
        parts = _PARTS.fullmatch(joined)
        assert parts is not None
        self.text, self.keyword, self.flags, self.rest = text, parts[1].upper(), parts[2], parts[3]

    def without_link(self) -> str:
        """Its text without the option that only lets BuildKit cache a layer by itself."""
        links = [flag for flag in self.flags.split() if flag.partition("=")[0] == "--link"]
        return self.text.replace(links[0], "", 1) if links and self.keyword in ("COPY", "ADD") else self.text

    def bind_mounts(self) -> Iterator[dict[str, str]]:
        for flag in words_of(self.flags):
            name, _, value = flag.partition("=")
            options = dict(option.partition("=")[::2] for option in value.split(","))
            if name == "--mount" and options.get("type", "bind") == "bind":
                yield options


class _Inputs:
    """Follows a Dockerfile, and knows what its steps depend on besides their text."""

    def __init__(self, arguments: Mapping[str, str], context: BuildContext) -> None:
        self._context = context
        self._arguments = dict(arguments)  # for each name, a text that changes with its value
        self._so_far = self._earlier_stages = ""

    def _declare(self, instruction: _Instruction) -> None:
        for word in words_of(instruction.rest):
            name = word.partition("=")[0]
            self._arguments[name] = _hash([self._arguments.get(name), word, *self._arguments_in(word)])

    def of(self, instruction: _Instruction) -> list[object]:
        """Call it for each instruction in turn."""
        inputs: list[object] = []
        match instruction.keyword:
            case "FROM":
                self._earlier_stages = self._so_far
            case "ARG":
                self._declare(instruction)
            case "RUN":  # Podman compares the arguments that it passes to the command
                inputs += map(self._mounted, instruction.bind_mounts())
            case _:
                inputs += self._arguments_in(instruction.text)
        self._so_far += f"# {_hash(inputs)}\n{instruction.text}"
        return inputs

    def _arguments_in(self, text: str) -> list[tuple[str, str]]:
        return [(name, self._arguments[name]) for name in _VARIABLE.findall(text) if name in self._arguments]

    def _mounted(self, mount: Mapping[str, str]) -> object:
        if "from" not in mount:
            return self._digest([_source_of(mount)])
        stages = self._earlier_stages
        # As a wildcard, a variable stands for any of its values.
        copied = [origin for origin, _ in of_all_stages("", stages.replace("$", "*")).copies]
        return stages, sorted(self._arguments.items()), self._digest(copied)

    def _digest(self, sources: Iterable[str]) -> str:
        """Of the context's files that these may name."""
        starts = tuple(map(_fixed_start, sources))
        entries = {name: status for name, status in self._context.entries.items() if name.startswith(starts)}
        return replace(self._context, entries=entries).digest()


def for_podman(text: str, arguments: Mapping[str, str], context: BuildContext) -> str:
    """The Dockerfile for a build with these arguments. Raises OSError."""
    inputs, adapted = _Inputs(arguments, context), []
    for instruction in _instructions(text):
        if instruction.keyword and (unseen := inputs.of(instruction)):
            adapted.append(f"ARG {CACHE_KEY}{_hash(unseen)}=1\n")
        adapted.append(instruction.without_link())
    return "".join(adapted)


def _instructions(text: str) -> Iterator[_Instruction]:
    """Together they have the whole text."""
    escape = "`" if _BACKTICK_ESCAPE.match(text) else "\\"
    lines = iter(re.findall(r".*\n|.+", text))
    whole = joined = ""
    for line in lines:
        whole += line
        is_blank = not line.strip() or line.lstrip().startswith("#")
        if not is_blank:
            joined += line.rstrip().removesuffix(escape)
        if joined and (is_blank or line.rstrip().endswith(escape)):
            continue
        yield _Instruction(whole + "".join(_here_documents(joined, lines)), joined)
        whole = joined = ""
    yield _Instruction(whole, joined)


def _here_documents(instruction: str, lines: Iterator[str]) -> Iterator[str]:
    """Takes the lines of its documents. A `<<` within quotes or a word begins none."""
    words = re.findall(r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\S)+""", instruction)
    for document in filter(None, map(HERE_DOCUMENT.fullmatch, words)):
        for line in lines:
            yield line
            if line.strip() == document[2]:
                break


def _source_of(mount: Mapping[str, str]) -> str:
    return mount.get("source") or mount.get("src", "")


def _fixed_start(source: str) -> str:
    """A path in the context, up to its first wildcard or variable."""
    return re.split(r"[*?[$]", posixpath.normpath(f"/{source}").lstrip("/"))[0]


def _hash(inputs: list[object]) -> str:
    return blake3(ascii(inputs).encode()).hexdigest(8)
