"""Which lines of a log a filter selects, and when a container's owner gets a hint."""

import asyncio
import itertools
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.model_logs import cli
from idunno.features.model_logs.client import ModelLogs
from idunno.features.model_logs.core.buffers import Buffers
from idunno.features.model_logs.core.errors import Error
from idunno.features.model_logs.core.failed_requests import FailedRequest
from idunno.features.model_logs.core.finder import ErrorFinder
from idunno.features.model_logs.core.hints import hint_for
from idunno.features.model_logs.core.levels import stated_level
from idunno.features.model_logs.core.lines import Source
from idunno.features.model_logs.core.responses import Merger, node_digest, node_page
from idunno.features.model_logs.core.selection import LogFilter

FLASK = """[2026-03-02 10:00:00,000] ERROR in app: Exception on /quote [POST]
Traceback (most recent call last):
  File "/app/app.py", line 4, in quote
    return rates[name]
KeyError: 'inner'

The above exception was the direct cause of the following exception:

Traceback (most recent call last):
  File "/app/app.py", line 6, in quote
ValueError: no price"""
DJANGO = """Internal Server Error: /quote
Traceback (most recent call last):
  File "/app/views.py", line 4, in quote
ValueError: no price"""
NODE = """Error: no price
    at quote (/app/server.js:2:47)
    at /app/node_modules/express/lib/router/index.js:284:15 {
  code: 7
}"""
JAVA = """java.lang.IllegalStateException: failed
\tat shop.Quotes.get(Quotes.java:12)
Caused by: java.io.IOException: no price
\t... 3 more"""
GO = """2026/03/02 10:00:00 http: panic serving 127.0.0.1:4: no price
goroutine 7 [running]:
main.quote({0x7, 0xc}, 0x0)
\t/app/main.go:12 +0x25
net/http.(*conn).serve(0xc0001, {0x7, 0xc})
created by net/http.(*Server).Serve in goroutine 1"""
SPRING = """java.lang.IllegalStateException: no price
\tat shop.Quotes.get(Quotes.java:12) ~[classes/:na]"""
C_SHARP = """System.InvalidOperationException: no price
   at Shop.Quotes.Get() in /src/Quotes.cs:line 12"""
RUBY = """app.rb:3:in `quote': no price (RuntimeError)
\tfrom app.rb:7:in `<main>'"""
PHP = """PHP Fatal error:  Uncaught Exception: no price in /app/quote.php:3
Stack trace:
#0 /app/index.php(5): quote()
#1 {main}
  thrown in /app/quote.php on line 3"""
PINO = r'{"level":50,"err":{"stack":"Error: no price\n    at quote (/app/server.js:2:47)"}}'
STACKS = [FLASK, DJANGO, NODE, JAVA, GO, SPRING, C_SHARP, RUBY, PHP, PINO]


class Node(ModelLogs):
    """A client of one node, whose pages have `page_bytes`. It knows no filter, as release 0.7.0."""

    def __init__(self, page_bytes=100_000):
        self.now_ms, self._page_bytes, self._buffers, self._finders = 1_000_000, page_bytes, Buffers(), {}

    def prints(self, *reads, process=7, after_ms=10):
        for read in reads:
            self.now_ms += after_ms
            lines = self._buffers.stamp(Source(1, process), read.split("\n"), self.now_ms)
            self._buffers.add_lines("m", lines)
            self._buffers.add_errors("m", self._finders.setdefault(process, ErrorFinder()).read(lines))
        return self

    def fails(self, status=500, after_ms=100):
        self.now_ms += after_ms
        failed = FailedRequest("m", 1, "POST", "/quote", "/quote", status, 0.0, "", "", caller="ana")
        lines = self._buffers.stamp(Source(1, 0), [failed.text()], self.now_ms)
        self._buffers.add_lines("m", lines)
        self._buffers.add_errors("m", [Error(lines[0].at_us, "request", failed.kind(), lines)])
        return self

    def sends(self, after_us=0, *, is_page=True):
        kept = self._buffers.ring("m").lines, self._buffers.errors("m"), after_us
        return node_page(*kept, self._page_bytes, truncated=False) if is_page else node_digest(*kept, truncated=False)

    async def _call(self, method, query):
        merger = Merger({"a": self.sends(query.after.get("a", 0), is_page=query.oldest_first)}, {"a": "n1"}, 1)
        log = merger.page() if query.oldest_first else merger.digest()
        return msgspec.structs.replace(log, cursor=query.after | log.cursor)

    async def text(self, **wanted):
        return "\n".join(line.text for line in (await self.model_logs("m", **wanted)).lines)


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize(
    "wanted", [{"pattern": "no pr.ce"}, {"pattern": "NO P", "ignore_case": True}, {"level": "error"}]
)
@pytest.mark.parametrize("is_in_pieces", [False, True])
async def test_a_traceback_is_selected_whole_and_alone(stack, wanted, is_in_pieces):
    node = Node(page_bytes=700).prints("chatter", "INFO: a request")
    for piece in stack.split("\n") if is_in_pieces else [stack]:
        node.prints(piece).prints("  another process", process=8)
    node.prints("INFO: the next request", "chatter")
    assert await node.text(**wanted) == stack


@pytest.mark.parametrize("stack", STACKS)
async def test_a_reader_with_a_cursor_gets_each_line_of_a_traceback_once(stack):
    node, cursor, texts = Node(), {}, []
    for piece in ["INFO: before", *stack.split("\n"), "INFO: after"]:
        log = await node.prints(piece).model_logs("m", after=cursor, pattern="no price")
        cursor, texts = log.cursor, texts + [line.text for line in log.lines]
    assert texts == stack.split("\n")


async def test_the_command_follows_with_its_filter(capsys, monkeypatch):
    monkeypatch.setattr(cli, "settings", lambda: SimpleNamespace(json=False))
    node = Node().prints("no price 1", "no price 2", "chatter")
    following = asyncio.create_task(cli.show_model_log(node, "m", LogFilter("no price", last=1), follow=True))
    for piece in ["INFO: chatter", *DJANGO.split("\n"), "chatter", ""]:
        await asyncio.sleep(2 * cli.FOLLOW_S)  # of the virtual clock
        node.prints(piece)
    following.cancel()
    printed = [line.partition("[7] ")[2] for line in capsys.readouterr().out.splitlines()]
    assert printed == ["no price 2", *DJANGO.split("\n")]


@pytest.mark.parametrize(("first", "second"), [*itertools.permutations([FLASK, DJANGO.partition("\n")[2], NODE], 2)])
async def test_tracebacks_of_one_read_stay_apart(first, second):
    node = Node().prints(first.replace("no price", "one"), second.replace("no price", "two"), after_ms=0)
    assert await node.text(pattern="two") == second.replace("no price", "two")


async def test_an_earlier_print_and_a_later_log_line_are_no_part_of_a_traceback():
    stack = DJANGO.partition("\n")[2]
    assert await Node().prints("chatter", f"{stack}\nINFO: next", after_ms=5_000).text(level="error") == stack


async def test_a_routine_note_is_kept_as_a_note_but_is_no_error():
    routine, fault = "info: idunno stops this process: version 2 serves instead", "idunno: this process has ended"
    node = Node().prints(routine, fault)
    assert await node.text(level="error") == fault
    assert [line.is_error for line in (await node.model_logs("m")).lines] == [True, True]


async def test_filters_combine_and_reach_beyond_the_newest_lines():
    node = (
        Node(page_bytes=700).prints(DJANGO).fails().prints("DEBUG a", "b", "WARNING c\n  d", "ERROR e", after_ms=9_000)
    )
    assert (await node.text(level="info", since_ms=node.now_ms - 27_000)).split("\n") == [
        "b",
        "WARNING c",
        "  d",
        "ERROR e",
    ]
    assert await node.text(level="warning", since_ms=node.now_ms - 60_000, last=2) == "  d\nERROR e"
    assert "POST /quote 500" in await node.text(level="error", pattern=r"\bana\b")
    assert await node.text(last=0) == ""


@pytest.mark.parametrize("wanted", [{"pattern": "("}, {"level": "loud"}, {"last": -1}])
async def test_an_invalid_filter_is_refused(wanted):
    with pytest.raises(InvalidArgument):
        await Node().model_logs("m", **wanted)


@pytest.mark.parametrize(
    ("text", "level"),
    [
        ("ERROR:root:lost", "error"),
        ("[2026-03-02 10:00:00 +0000] [7] [CRITICAL] WORKER TIMEOUT", "error"),
        ("2026/03/02 10:00:00 [error] 7#7: open() failed", "error"),
        ('{"message": "INFO", "level": "error"}', "error"),
        ('{"level":40,"msg":"slow"}', "warning"),
        ("time=1 level=debug msg=ERROR", "debug"),
        ("app.py:3: UserWarning: old", "warning"),
        ("INFO: no ERROR", "info"),
        ('ERROR:root:cannot save {"player": "ana", "level": 10}', "error"),
        ("INFO set level=error", "info"),
        ('127.0.0.1 "GET /ERROR?level=error HTTP/1.1" 200', ""),
        ("mean error: 0.2", ""),
    ],
)
def test_a_line_has_the_level_that_it_states(text, level):
    assert stated_level(text) == level


def test_a_500_without_a_traceback_gets_a_hint_only_in_a_container():
    gateway = Node().fails()
    assert "LOGGING" in hint_for([gateway.sends(), Node().prints("chatter").sends()], {1})
    assert hint_for([Node().prints(DJANGO).fails(after_ms=60_000).sends()], {1})
    assert not hint_for([gateway.sends()], set())
    assert not hint_for([Node().fails(503).fails(499).sends()], {1})


@pytest.mark.parametrize("stack", STACKS)
def test_a_traceback_on_any_node_ends_the_hint_also_before_the_cursor(stack):
    worker, failure = Node().prints(stack), Node().fails().sends()
    for sent in (worker.sends(1_000 * worker.now_ms + 999), worker.sends()):
        assert not hint_for([failure, sent], {1})
