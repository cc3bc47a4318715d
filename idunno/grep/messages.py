# The messages of a query over the whole ring, and of its part on one node.
#
# Queries and searches stream items of LineBatch before their response.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role

NICENESS: Final = 5
"""On a machine with two cores a search must give way to the failure detector and to consensus."""


class Query(msgspec.Struct, frozen=True):
    pattern: str
    ignore_case: bool = False
    invert: bool = False
    count_only: bool = False
    before: int = 0  # context lines
    after: int = 0
    since_ms: int | None = None
    until_ms: int | None = None
    level: str = ""  # this level and above
    nodes: list[str] = []  # names or ids; [] all
    limit: int = 10_000  # lines from each node
    files: str = ""  # a glob of files to search instead of the logs


class Order(msgspec.Struct, frozen=True):
    """The order that a node gives to its child process (child.py)."""

    query: Query
    node: str  # name, for the lines
    directory: str  # absolute path of the node's logs
    seconds_max: int  # CPU time
    only: str = ""  # the one log of the directory to search, with its older files; "": all
    gone: bool = False  # the log is a copy


class Line(msgspec.Struct, AsDataclass, frozen=True, array_like=True):
    node: str
    file: str
    line: int
    text: str
    context: bool = False  # a neighbour of a match, not one itself
    gone: bool = False  # its node did not respond, and the line is from a copy on another


class LineBatch(msgspec.Struct, frozen=True, array_like=True):
    """A stream item's note."""

    lines: list[Line]


class NodeResult(msgspec.Struct, frozen=True):
    count: int
    seconds: float
    truncated: bool
    lines_skipped: int = 0  # lines that were too long: only their beginning was searched
    problem: str = ""  # files that could not be read to their end, and why


class CopyUsed(msgspec.Struct, AsDataclass, frozen=True):
    holder: str  # the node that has the copy
    until: str  # the time of its last line


class QueryResponse(msgspec.Struct, AsDataclass, frozen=True):
    counts: dict[str, int]
    node_seconds: dict[str, float]
    unreachable: dict[str, str]  # node name -> why
    seconds: float
    truncated: bool
    gone: dict[str, CopyUsed] = {}  # by name: the nodes whose counts and lines are from copies


class KeepLines(msgspec.Struct, frozen=True):
    """The body has whole lines of the sender's log."""

    name: str
    run: int
    first: int  # the number of the first line, in this run


class ListCopies(msgspec.Struct, frozen=True):
    besides: list[NodeId]  # the nodes that have responded for themselves


class LogCopy(msgspec.Struct, frozen=True):
    node: NodeId
    name: str
    until: str  # the time of its last line
    size: int


class Copies(msgspec.Struct, frozen=True):
    copies: list[LogCopy]


class SearchCopy(msgspec.Struct, frozen=True):
    query: Query
    copy: LogCopy
    label: str  # the node's name in the lines


SEARCH: Final = Method("grep.search", Query, NodeResult, Role.NODE)
QUERY: Final = Method("grep.query", Query, QueryResponse, Role.READER)
SEARCH_FILES: Final = Method("grep.search-files", Query, NodeResult, Role.NODE)
QUERY_FILES: Final = Method("grep.query-files", Query, QueryResponse, Role.ADMIN, provisional=True)
KEEP_LINES: Final = Method("grep.keep-lines", KeepLines, Empty, Role.NODE)
LIST_COPIES: Final = Method("grep.list-copies", ListCopies, Copies, Role.NODE)
SEARCH_COPY: Final = Method("grep.search-copy", SearchCopy, NodeResult, Role.NODE)
