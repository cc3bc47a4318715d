"""Parses a shell script into its commands and branches. Words keep their quotes."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.planner.starts.shell import SUBSTITUTION, Words

CHARACTERS_MAX: Final = 100_000
NESTING_MAX: Final = 30
_QUOTED: Final = rf"""{SUBSTITUTION}|\$\{{[^{{}}\n]*\}}|"(?:{SUBSTITUTION}|\\.|[^"\\])*+"|'[^']*'|\\[^\n]"""
_WORD: Final = rf"""(?:{_QUOTED}|(?<=[\w=])\([^()]*\)|[^\s;&|<>()"'\\])++"""
_TOKEN: Final = re.compile(
    r"(?P<skipped>[^\S\n]+|\\[ \t]*\n(?:[ \t]*#[^\n]*\n)*|#[^\n]*"
    r"|[\d&]?>+ *(?:&[\d-]|/dev/\w+))"  # a redirection that makes no file
    rf"|<<-?[ \t]*(?P<delimiter>{_WORD})"
    r"|\(\([^\n]*?\)\)|(?:[<>] )?[<>]\([^()]*\)"  # arithmetic, or a process substitution
    rf"|[\d&]?[<>]+[ \t]*(?:{_WORD})?"
    rf"|&&|\|[|&]|;;|[;&|()\n]|{_WORD}",
    re.DOTALL,
)
_END: Final = ""
_SEPARATORS: Final = (";", "&", "\n")
_OPERATORS: Final = (*_SEPARATORS, "&&", "||", "|", "|&", ";;", "(", ")", _END)


class Simple(NamedTuple):
    """A program or builtin with its arguments, or only assignments."""

    words: Words


class Block(NamedTuple):
    """Commands that run in turn."""

    parts: tuple[Node, ...] = ()
    is_subshell: bool = False


class Chain(NamedTuple):
    """Two commands with `&&` or `||` between them."""

    left: Node
    operator: str
    right: Node


class Not(NamedTuple):
    """`! COMMAND`."""

    command: Node


class If(NamedTuple):
    """An `if`, or the first turn of a loop."""

    condition: Node
    then: Node
    otherwise: Node = Block()


class Function(NamedTuple):
    """The definition of a function."""

    name: str
    body: Node


type Node = Simple | Block | Chain | Not | If | Function


class ShellSyntaxError(ValueError):
    """The script is invalid, or has syntax that this parser lacks."""


def parse(text: str) -> Block:
    """Raises ShellSyntaxError."""
    if len(text) > CHARACTERS_MAX:
        raise ShellSyntaxError
    return _Parser(text).block(_END)


def _tokens(text: str) -> Iterator[str]:
    """The words and operators, without comments and the bodies of here-documents."""
    at, delimiters = 0, list[str]()
    while at < len(text):
        if (token := _TOKEN.match(text, at)) is None:
            raise ShellSyntaxError
        at = token.end()
        if token["delimiter"]:
            delimiters.append(re.sub(r"""["'\\]""", "", token["delimiter"]))
        while token[0] == "\n" and delimiters:
            end = re.compile(rf"(?m)^\t*{re.escape(delimiters.pop(0))}$").search(text, at)
            at = end.end() if end else len(text)
        if not token["skipped"]:
            yield token[0].replace("\\\n", "")


class _Parser:
    """A recursive descent through the grammar of POSIX, with bash's `[[` and `function`."""

    def __init__(self, text: str) -> None:
        self._tokens, self._depth = deque(_tokens(text)), 0

    def block(self, *ends: str) -> Block:
        """The commands before one of `ends`, which is not consumed."""
        parts = []
        self._skip(*_SEPARATORS)
        while self._next not in ends:
            command = self._chain()
            parts.append(Block((command,), is_subshell=True) if self._next == "&" else command)
            self._skip(*_SEPARATORS)
        return Block(tuple(parts))

    @property
    def _next(self) -> str:
        return self._tokens[0] if self._tokens else _END

    def _take(self, *expected: str) -> str:
        if not self._tokens or (expected and self._next not in expected):
            raise ShellSyntaxError
        return self._tokens.popleft()

    def _skip(self, *tokens: str) -> None:
        while self._next in tokens:
            self._take()

    def _through(self, end: str) -> Block:
        block = self.block(end)
        self._take()
        return block

    def _words(self, *ends: str) -> Words:
        words = []
        while self._next not in ends:
            words.append(self._take())
        return tuple(words)

    def _chain(self) -> Node:
        command = self._pipeline()
        while self._next in ("&&", "||"):
            command = Chain(command, self._take(), self._pipeline())
        return command

    def _pipeline(self) -> Node:
        parts = [self._command()]
        while self._next in ("|", "|&"):
            self._take()
            parts.append(self._command())
        return parts[0] if len(parts) == 1 else Block(tuple(parts), is_subshell=True)

    def _command(self) -> Node:
        self._depth += 1
        if self._depth > NESTING_MAX:
            raise ShellSyntaxError
        self._skip("\n")
        command = self._beginning_with(self._take())
        while re.match(r"[\d&]?[<>]", self._next):  # as in `done < FILE`
            self._take()
        self._depth -= 1
        return command

    def _beginning_with(self, first: str) -> Node:
        match first:
            case "!":
                return Not(self._pipeline())
            case "{":
                return self._through("}")
            case "(":
                return Block(self._through(")").parts, is_subshell=True)
            case "if":
                return self._if()
            case "case":
                return self._case()
            case "while" | "until" | "for":
                return self._loop(first)
            case "[[":
                words = self._words("]]")
                return Simple((first, *(one for one in words if one != "\n"), self._take()))
            case "function":
                return self._function(self._take())
        if first in _OPERATORS:
            raise ShellSyntaxError
        if re.fullmatch(r"[\w:.-]+\(\)\{?", first) or self._next == "(":
            return self._function(first)
        return Simple((first, *self._words(*_OPERATORS)))

    def _if(self) -> If:
        branches, keyword = [], "elif"
        while keyword == "elif":
            branches.append(If(self._through("then"), self.block("elif", "else", "fi")))
            keyword = self._take()
        return _first_of(branches, self._through("fi") if keyword == "else" else Block())

    def _case(self) -> Node:
        """As an `if` whose conditions are `case WORD PATTERN...`."""
        word, branches = self._take(), []
        self._skip("\n")
        self._take("in")
        self._skip("\n")
        while self._next != "esac":
            patterns = [one for one in self._words(")") if one not in ("(", "|")]
            self._take()
            branches.append(If(Simple(("case", word, *patterns)), self.block(";;", "esac")))
            self._skip(";;", "\n")
            if self._next == "&":  # bash's `;;&` tests the later patterns too
                raise ShellSyntaxError
        self._take()
        return _first_of(branches, Block()) if branches else Block()

    def _loop(self, keyword: str) -> If:
        if keyword == "for":
            header = Simple((keyword, *self._words(*_OPERATORS)))
            self._through("do")
            return If(header, self._through("done"))
        condition = self._through("do")
        return If(Not(condition) if keyword == "until" else condition, self._through("done"))

    def _function(self, header: str) -> Function:
        if self._next == "(" and "(" not in header:
            self._take()
            self._take(")")
        body = self._through("}") if header.endswith("{") else self._command()
        return Function(header.partition("(")[0], body)


def _first_of(branches: list[If], otherwise: Node) -> If:
    nested = branches[-1]._replace(otherwise=otherwise)
    for branch in reversed(branches[:-1]):
        nested = branch._replace(otherwise=nested)
    return nested
