"""Which lines of a log outlast floods."""

import json
import traceback
from hashlib import sha256

import msgspec
import pytest

from idunno.features.model_logs.core import buffers, errors, responses
from idunno.features.model_logs.core.failed_requests import FailedRequest, FailureReports
from idunno.features.model_logs.core.finder import ErrorFinder, with_hints
from idunno.features.model_logs.core.lines import Source, size_of
from idunno.ipc.masking import Mask
from idunno.runner.interface.tracebacks import BURST, Tracebacks
from idunno.wire.calls import HEADER_BYTES_MAX


class Process:
    def __init__(self, model="m", shared=None):
        self.model, self.buffers, self._finder = model, shared or buffers.Buffers(), ErrorFinder()

    def prints(self, *reads):
        for read in reads:
            lines = self.buffers.stamp(Source(1, 7), with_hints(read.splitlines()), 5)
            self.buffers.add_lines(self.model, lines)
            self.buffers.add_errors(self.model, self._finder.read(lines))
        return self

    def errors(self):
        return ["".join(f"{line.text.decode()}\n" for line in one.lines) for one in self.buffers.errors(self.model)]

    def digest(self):
        return responses.node_digest(self.buffers.ring("m").lines, self.buffers.errors("m"), 0, truncated=False)


class Declined(Exception):
    pass


def raised(error, cause=None):
    try:
        raise error from cause
    except type(error) as caught:
        return caught


def text_of(error):
    return "".join(traceback.format_exception(raised(error)))


def failed(path, pattern):
    return FailedRequest("m", 1, "GET", path, pattern, 500, 0.0, "", "")


GROUP = raised(ExceptionGroup("two", [raised(KeyError(1)), raised(ExceptionGroup("one", [raised(OSError("a\nb"))]))]))
FLOOD = ("x" * 3_000 + "\n") * 300


@pytest.mark.parametrize(
    "error",
    [
        raised(Declined("no route\n\n[SQL: SELECT 1]\n(Background)")),
        raised(ValueError("outer"), raised(KeyError("inner"), raised(Declined("long\n" * 60)))),
        GROUP,
        raised(RuntimeError("after a group"), GROUP),
    ],
)
@pytest.mark.parametrize("between", [None, "", "INFO: another thread\n"])
def test_a_traceback_stays_whole_however_it_arrives(error, between):
    pieces = ["ERROR in app: Exception on /bad [GET]\n", *traceback.format_exception(error)]
    reads = ["".join(pieces)] if between is None else [pieces[0], *(one + between for one in pieces[1:])]
    (kept,) = Process().prints(*reads, FLOOD).errors()
    assert kept.replace(between or "", "") == "".join(pieces)


@pytest.mark.parametrize(
    "text",
    [
        'idunno ends this process. It was here:\nThread 0x7 (most recent call first):\n  File "a.py", line 4 in f\n',
        'Fatal Python error: Aborted\n\nCurrent thread 0x7 (most recent call first):\n  File "a.py", line 4 in f\n',
        "warning: this process has ended, and its changes to a.db are discarded\n",
        json.dumps({"exception": text_of(KeyError())}) + "\n",
    ],
)
def test_notes_crashes_and_json_are_errors(text):
    assert Process().prints(text, FLOOD).errors() == [text]


def test_a_refusal_of_the_sandbox_gets_a_hint_in_its_traceback():
    (kept,) = Process().prints(text_of(OSError(1, "Operation not permitted"))).errors()
    assert "--network" in kept


def test_an_endless_traceback_keeps_both_ends():
    frames = '  File "a.py", line 4, in f\n' * 3_000
    (kept,) = Process().prints(f"Traceback (most recent call last):\n{frames}RecursionError: deep").errors()
    assert kept.startswith("Traceback")
    assert kept.endswith("deep\n")
    assert kept.count("\n") < 1_000


def test_a_flood_of_one_error_displaces_no_other_on_any_node():
    quiet, loud = Process().prints(text_of(OSError("elsewhere"))), Process()
    loud.prints(text_of(KeyError("rare")), text_of(ValueError("same place")), "idunno: a note")
    flood = text_of(ValueError("order NUMBER " + "x" * 3_000))
    loud.prints(*(flood.replace("NUMBER", str(at)) for at in range(400)), FLOOD.replace("xxxxxx", "\axxxxx"))
    assert sum(map(len, loud.errors())) < errors.KEPT_BYTES["traceback"]
    sent = {"a": quiet.digest(), "b": loud.digest(), "c": loud.digest()}
    log = responses.Merger(sent, dict(zip(sent, sent, strict=True)), 1).digest()
    shown = "".join(line.text for line in log.lines if line.is_error)
    assert all(text in shown for text in ("elsewhere", "rare", "same place", "a note", "order 399"))
    assert max(len(msgspec.msgpack.encode(one)) for one in (log, sent["b"])) < HEADER_BYTES_MAX


def test_other_models_displace_nothing_of_a_quiet_one(monkeypatch):
    monkeypatch.setattr(buffers, "NODE_BYTES_MAX", 100_000)
    quiet = Process().prints(text_of(KeyError("rare")), "once")
    others = [Process(name, quiet.buffers).prints(text_of(OSError("x" * 3_000)) * 20) for name in "abcdef"]
    assert sum(size_of(quiet.buffers.ring(name).lines) for name in "abcdef") <= 100_000
    assert sum(len(text) for other in others for text in other.errors()) <= 100_000
    assert "rare" in quiet.errors()[0]
    assert quiet.buffers.ring("m").lines[-1].text == b"once"


def test_a_flood_of_failed_requests_is_counted_and_hides_no_other_route():
    reports, sent = FailureReports(lambda seconds, call: None), []
    reports.send = sent.extend
    for at in range(1_000):
        reports.add(failed(f"/api/users/{at}", "/api/users/*"))
    reports.add(failed("/api/rare", "/api/rare"))
    reports.flush()
    assert len(sent) < 100
    assert sum(1 + one.others for one in sent) == 1_001
    assert "GET /api/rare 500" in sent[-1].text()


def test_requests_that_differ_only_in_an_id_or_a_secret_are_of_one_kind():
    mask = Mask(["first-secret", "other-secret"]).text
    paths = ["/abcdefab-cafe-4765-a6c3-9e790e8e02b1/first-secret", "/17/other-secret", "/rare/first-secret"]
    first, second, rare = (failed(path, "/*/*").masked(mask).kind() for path in paths)
    assert first == second != rare


def test_long_prints_right_after_tracebacks_displace_none():
    process = Process().prints(*(text_of(KeyError(at)) + FLOOD[:60_000] for at in range(40)))
    assert len(process.errors()) == 40


def test_a_flood_with_ids_displaces_no_other_message_from_the_same_place():
    ids = (sha256(b"%d" % at).hexdigest() for at in range(400))
    flood = (text_of(ValueError(f"no order {one} {'x' * 3_000}")) for one in ids)
    assert "disk full" in Process().prints(text_of(ValueError("disk full")), *flood).errors()[0]


def test_a_process_prints_a_new_kind_of_traceback_during_a_flood(capsys):
    printer = Tracebacks()
    for error in [*(KeyError("often") for _ in range(50)), OSError("rare"), KeyError("often")]:
        printer.show(raised(error))
    printer.show(raised(KeyError("wrapped"), OSError("its cause")))
    printed = capsys.readouterr().err
    assert [printed.count(word) for word in ("often", "rare", "its cause", "leaves out")] == [BURST, 1, 1, 1]
