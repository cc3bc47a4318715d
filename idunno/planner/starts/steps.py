# The programs that a start command runs, through its shells, scripts and wrappers.
#
# Rule 1: the steps of all branches are listed, since an image must serve with other variables too.
#         Each says whether it runs: True, False, or None if that cannot be known.
# Rule 2: the start is taken to succeed. So `A && B` runs B unless A is a test, and `exit 1` ends
#         nothing.

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from idunno.models.hosted.variables import LINE_LENGTH_MAX, expanded
from idunno.planner.starts.conditions import TESTS, Scope, all_of, any_of, negated
from idunno.planner.starts.shell import ASSIGNMENT, LINES_MAX, Words, assignments, commands_of, words_of
from idunno.planner.starts.shell_syntax import Block, Chain, Function, If, Node, Not, ShellSyntaxError, Simple, parse

SCRIPTS_MAX: Final = 20
"""A script may call itself."""
DEPTH_MAX: Final = 120
"""Of branches and calls within each other; far from Python's limit on recursion."""
CALLS_MAX: Final = 200
"""Of a script's functions."""
NODES_MAX: Final = 10_000
"""Of all commands that are followed. Assignments make no steps, and calls repeat them."""
_PROBES: Final = (*TESTS, "command", "which", "type", "hash", "grep", "nvidia-smi")
_SHELLS: Final = ("sh", "bash", "ash", "dash", "zsh", "source", ".")
_WRAPPERS: Final = ("exec", "env", "nohup", "tini", "dumb-init", "--")
_ALL_ARGUMENTS: Final = ("$@", "${@}", "$*")

type ScriptReader = Callable[[str], tuple[str, str] | None]
"""Takes a path, and returns the name and text of the project's shell script there."""


@dataclass(frozen=True, slots=True)
class Step:
    """One program, with the values of the known variables in its words."""

    source: str
    words: Words
    directory: str
    runs: bool | None = True
    """None also if a branch that may not run has set one of its words."""


@dataclass(slots=True)
class _State:
    """What a command can change in its shell."""

    scope: Scope
    variables: dict[str, str]
    """Their likeliest values, in which unknown variables stay."""
    exported: dict[str, tuple[str, str]] = field(default_factory=dict)
    functions: Mapping[str, Node] = field(default_factory=dict)
    guessed: frozenset[str] = frozenset()
    directory: str = ""
    exports_all: bool = False
    goes_on: bool | None = True
    """False after `exec` or `exit`."""
    stays: bool | None = True
    """False after `return`."""

    def copy(self) -> _State:
        return replace(self, scope=self.scope.copy(), variables=dict(self.variables), exported=dict(self.exported))


@dataclass(frozen=True, slots=True)
class _Place:
    """Where a command stands."""

    source: str
    arguments: Words = ()
    runs: bool | None = True
    depth: int = 0
    functions: Words = ()  # those that are running

    def under(self, *conditions: bool | None) -> _Place:
        return replace(self, runs=all_of([self.runs, *conditions]))


class Shell:
    """Follows one command. `tested`: more variables, which only its conditions get; a secret's
    value is None. `has_env_file`: any other may be set too."""

    def __init__(
        self,
        variables: Mapping[str, str],
        read_script: ScriptReader,
        tested: Mapping[str, str | None] | None = None,
        *,
        has_env_file: bool = False,
    ) -> None:
        values = {name: _if_known(value) for name, value in variables.items()} | dict(tested or {})
        self._state = _State(Scope(values, not has_env_file), dict(variables))
        self._inherited, self._read_script = set(values), read_script
        self._steps: list[Step] = []
        self._scripts = self._calls = self._nodes = 0
        self._is_truncated = False

    @property
    def exported(self) -> dict[str, tuple[str, str]]:
        """The source and the value of each variable that the command itself sets."""
        return self._state.exported

    def steps(self, source: str, words: Words) -> list[Step]:
        self._command(_Place(source), words)
        if self._is_truncated:  # the unread part may have the real start
            return [replace(step, runs=all_of([step.runs, None])) for step in self._steps]
        return self._steps

    def _run(self, place: _Place, node: Node, *conditions: bool | None) -> bool | None:
        """Returns whether it succeeds. A branch that does not run changes nothing."""
        self._nodes += 1
        if place.depth > DEPTH_MAX or len(self._steps) > LINES_MAX or self._nodes > NODES_MAX:
            self._state.goes_on, self._is_truncated = None, True
            return None
        before = self._state
        inner = replace(place, depth=place.depth + 1).under(*conditions, before.goes_on, before.stays)
        if inner.runs is False and place.runs is not False:
            self._state = before.copy()
        result = self._evaluate(inner, node)
        self._state = before
        return result

    def _evaluate(self, place: _Place, node: Node) -> bool | None:
        match node:
            case Simple(words):
                return self._simple(place, words)
            case Block(parts, is_subshell=True):
                return self._in_child(place, Block(parts), self._state.scope.copy())
            case Block(parts):
                results = [self._run(place, part) for part in parts]
                return results[-1] if results else True
            case Not(command):
                return negated(self._run(place, command))
            case Chain(left, "&&", right):
                first = self._run(place, left)
                is_assumed = first is None and not self._is_test(left)  # rule 2
                return all_of([first, self._run(place, right, is_assumed or first)])
            case Chain(left, _, right):
                first = self._run(place, left)
                return any_of([first, self._run(place, right, negated(first))])
            case If(condition, then, otherwise):
                holds = self._run(place, condition)
                outcomes = {True: self._run(place, then, holds), False: self._run(place, otherwise, negated(holds))}
                return None if holds is None else outcomes[holds]
            case Function(name, body):
                self._state.functions = {**self._state.functions, name: body}
        return True

    def _is_test(self, node: Node) -> bool:
        """Whether its failure chooses a branch, and is no failure of the start."""
        while isinstance(node, Chain):
            if self._is_test(node.right):
                return True
            node = node.left
        if isinstance(node, Simple):
            name = node.words[0]
            return name in _PROBES or name in self._state.functions or name.startswith(("((", "$"))
        return not isinstance(node, Block) or any(map(self._is_test, node.parts[-1:]))

    def _in_child(self, place: _Place, node: Node, scope: Scope) -> bool | None:
        """Its exports stay listed, since it may start the app."""
        state = self._state
        before = state.scope, state.goes_on, state.stays, state.directory
        state.scope = scope
        result = self._run(place, node)
        state.scope, state.goes_on, state.stays, state.directory = before
        return result

    def _simple(self, place: _Place, written: Words) -> bool | None:
        state, words = self._state, _unquoted(written, place.arguments)
        self._is_truncated |= len(words) >= LINES_MAX or any(len(one) > LINE_LENGTH_MAX for one in written)
        if written[0] in TESTS or written in (("true",), ("false",)):
            return state.scope.test(written)
        if state.guessed.intersection(re.findall(r"\$\{?(\w+)", " ".join(words))):
            place = place.under(None)
        if written[0] in self._state.functions:
            return self._call(place, written[0], words[1:], _values(state.scope, written[1:]))
        self._command(place, words)
        state.scope.apply(written, is_certain=place.runs is not None)
        match words:
            case ("exec", program, *_) if not re.match(r"[\d&]?[<>]", program):
                state.goes_on = all_of([state.goes_on, negated(place.runs)])
            case ("exit",) | ("exit", "0" | "$?") if place.runs or words[1:]:  # rule 2, as in `cd a || exit`
                state.goes_on = all_of([state.goes_on, negated(place.runs)])
            case ("return", *_):
                state.stays = all_of([state.stays, negated(place.runs)])
        return True if written[0] == "echo" or _only_assigns(written) else state.scope.test(written)

    def _call(self, place: _Place, name: str, words: Words, values: Sequence[str | None] | None) -> bool | None:
        self._calls += 1
        self._is_truncated |= self._calls > CALLS_MAX
        if name in place.functions or self._calls > CALLS_MAX:
            self._steps.append(Step(place.source, (name, *words), self._state.directory, place.runs))
            return None
        state = self._state
        before = state.scope.arguments, state.stays
        state.scope.arguments = values
        result = self._run(
            replace(place, arguments=words, functions=(*place.functions, name)), self._state.functions[name]
        )
        has_returned = state.stays is not True
        state.scope.arguments, state.stays = before
        return None if has_returned else result

    def _command(self, place: _Place, words: Words) -> None:
        state = self._state
        own, rest = self._prefixes(words)
        self._assign(place, own)
        for name, value in own.items():
            if rest or state.exports_all or name in state.exported:
                state.exported[name] = place.source, value
        match rest:
            case () | ("return" | "shift", *_):
                return
            case ("export", *names):
                self._assign(place, assignments(names))
                for name in (one.partition("=")[0] for one in names):
                    state.exported[name] = place.source, state.variables.get(name, "")
            case ("local" | "readonly", *names):
                self._assign(place, assignments(names))
            case ("set", flags, *more) if "a" in flags or "allexport" in more:
                state.exports_all = flags.startswith("-")
            case ("cd", directory):
                if "$" not in directory:  # else it is the script's own folder, as a rule
                    state.directory = posixpath.join(state.directory, directory)
            case _:
                self._program(place, rest, own)

    def _assign(self, place: _Place, values: Mapping[str, str]) -> None:
        state = self._state
        state.variables.update(values)
        state.guessed = state.guessed.union(values) if place.runs is None else state.guessed.difference(values)

    def _prefixes(self, words: Words) -> tuple[dict[str, str], Words]:
        """The assignments before a program, and the program without its wrappers."""
        rest, own = [one for word in words for one in self._fields(word)], dict[str, str]()
        while rest and (ASSIGNMENT.fullmatch(rest[0]) or posixpath.basename(rest[0]) in _WRAPPERS):
            own |= assignments([rest.pop(0)])
        return own, tuple(rest)

    def _fields(self, word: str) -> Words:
        """A variable may hold several options, or a whole command."""
        if "\n" in word or re.search(r"&&|;", word):  # the text of `sh -c` may set its own variables
            return (word,)
        value = expanded(word, self._state.variables)
        has_options = word.startswith("$") and re.search(r"(^| )--?[a-z]", value)
        return words_of(value) if has_options else (value,)

    def _program(self, place: _Place, words: Words, own: Mapping[str, str]) -> None:
        state, is_sourced = self._state, words[0] in ("source", ".")
        script = self._script(place.source, words)
        if script is not None and self._scripts >= SCRIPTS_MAX:
            script, self._is_truncated = None, True
        if script is None:
            self._steps.append(Step(place.source, words, state.directory, place.runs))
            if is_sourced and not words[-1].endswith("activate"):
                state.scope.forget()
            return
        self._scripts += 1
        source, text, arguments = script
        place = replace(place, source=source, arguments=arguments)
        if is_sourced:
            stays = state.stays
            self._run(place, _parsed(text))
            state.stays = stays
            return
        visible = self._inherited.union(state.exported)
        values = {name: value for name, value in state.scope.values.items() if name in visible}
        values |= {name: _if_known(value) for name, value in own.items()}
        self._in_child(place, _parsed(text), Scope(values, state.scope.is_complete, list(map(_if_known, arguments))))

    def _script(self, source: str, words: Words) -> tuple[str, str, Words] | None:
        """The source, text and arguments of the script that these words run."""
        rest = list(words)
        if posixpath.basename(rest[0]) in _SHELLS:
            del rest[0]
            while len(rest) > 1 and rest[0].startswith("-"):
                if re.fullmatch(r"-\w*c\w*", rest.pop(0)):
                    return source, rest[0], tuple(rest[2:])
        script = self._read_script(posixpath.join(self._state.directory, rest[0])) if rest else None
        return (*script, tuple(rest[1:])) if script else None


def _parsed(text: str) -> Node:
    """In a script that does not parse, any command may run."""
    try:
        return parse(text)
    except ShellSyntaxError:
        commands = (Simple(tuple(map(shlex.quote, words))) for words in commands_of(text))
        return If(Simple(("test", "$?")), Block(tuple(commands)))


def _unquoted(written: Words, arguments: Words) -> Words:
    words: list[str] = []
    for one in written:
        word = " ".join(words_of(one[:LINE_LENGTH_MAX]))
        words += arguments if word in _ALL_ARGUMENTS else [word]
    return tuple(words[:LINES_MAX])


def _values(scope: Scope, written: Words) -> Sequence[str | None] | None:
    """The arguments of a function; None if not even their number is known."""
    if written in (('"$@"',), ("$@",)):
        return scope.arguments
    values = list(map(scope.value, written))
    return None if None in values else values


def _only_assigns(written: Words) -> bool:
    """Without a command's output, which may fail."""
    words = written[1:] if written[0] == "export" else written
    return all(ASSIGNMENT.fullmatch(word) and not re.search(r"\$\(|`", word) for word in words)


def _if_known(value: str) -> str | None:
    return None if "$" in value or "`" in value else value
