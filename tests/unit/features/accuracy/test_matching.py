# Tables of labels are read, and each row finds its prediction or is counted.
from __future__ import annotations

import io

import msgspec
import pandas as pd
import pyarrow as pa
import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.accuracy.api import Feedback, Tracking
from idunno.features.accuracy.client import tables
from idunno.features.accuracy.client.matching import JobMatches, RequestMatches
from idunno.features.accuracy.core.segments import Segment, locate
from idunno.models import results

CLASSES, SEGMENT = Tracking("classification"), Segment(1_000, "0000000a", 16)


@pytest.mark.parametrize(
    "data",
    [
        "\ufeffid;Label\r\n007;ja\r\n12e3;\r\n".encode(),
        "id\ttruth\r\n007\t ja\r\n12e3\t\r\n".encode("utf-16"),
        b",id,truth\n0,007,ja\n1,12e3,\n",
        b'{"id":"007","label":"ja"}\n{"id":"12e3","label":null}\n',
        pd.DataFrame({"id": ["007", "12e3"], "label": pd.array(["ja", None], "string")}),
        pa.table({"id": ["007", "12e3"], "label": ["ja", None]}),
        {"id": ["007", "12e3"], "label": pd.Series(["ja", None])},
        [{"id": "007", "label": "ja"}, {"id": "12e3"}],
    ],
)
def test_a_table_of_any_form_keeps_its_text(data):
    columns = tables.read(io.BytesIO(data) if isinstance(data, bytes) else data)
    assert (tables.texts(columns["id"]), tables.labels_in(columns, ["id"], "")) == (["007", "12e3"], ["ja", None])


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (io.BytesIO(b"a,1\nb,2\n"), "header"),
        (io.BytesIO(b"id,label\na,1\nb,2,3\nc,1\n"), "row 1 of the labels"),
        (io.BytesIO(b"id;label\na;1.234\nb;980\n"), "thousands"),
        ({"id": {0: "a"}, "label": {0: 1}}, "named columns"),
        ({"id": ["a", "b"], "label": [1]}, "named columns"),
        ({"id": "a", "x": 1, "y": 2}, "--column"),
        ({"id": "a", "label": "no", "probability_no": 0.9, "truth": "yes"}, "own output"),
        ([{"id": "a", "label": [1, 2]}], "a list"),
    ],
)
def test_an_unclear_table_is_refused(data, cause):
    with pytest.raises(InvalidArgument, match=cause):
        tables.labels_in(tables.read(data), ["id"], "")


def test_a_request_is_looked_for_in_one_segment():
    later = Segment(2_000, "0000000a", 32)
    ids = ["0000000a0f", "0000000af", "0000000a1f", "0000000a20", "0000000b20", "0000000a020", "what"]
    assert locate(ids, [later.name, SEGMENT.name]) == {SEGMENT: {31: "0000000a1f"}, later: {32: "0000000a20"}}


def of_requests(*rows):
    matches = RequestMatches([row[0] for row in rows], None, [row[1] for row in rows], CLASSES)
    matches.classes = {1: (), 2: ()}
    entries = [(16, 1, False, [b"0"], []), (17, 1, False, [b"1", b"null", b"0"], []), (16, 2, True, [b"1"], [])]
    matches.add_entries(SEGMENT, {16: "0000000a10", 17: "0000000a11"}, entries)
    return matches


def test_every_row_is_in_one_count_and_a_shadow_gets_the_same_label():
    matches = of_requests(
        *(("0000000a10", 0), ("0000000A10", 1), ("0000000a10", None)),
        *(("0000000a11:0", 1), ("0000000a11:1", 1), ("0000000a11:2", "NA"), ("0000000a11:3", 1)),
    )
    assert matches.errors(False) == {SEGMENT.name: {1: {0: 1, SEGMENT.row_key(17, 0): 0}, 2: {0: 0}}}
    assert matches.feedback("m", "", "") == Feedback("m", 2, 1, 2, 1, 1, ["0000000a11:3"])
    matches.expire(SEGMENT.name)
    assert (found := matches.feedback("m", "", "")).unknown == 3
    assert (found.matched, found.note) == (0, "the predictions for 2 labels have expired")


def test_a_label_is_not_spread_over_the_rows_of_a_request():
    with pytest.raises(InvalidArgument, match="had 3 rows"):
        of_requests(("0000000a11", 1))


def of_job(kept, keys):
    table, stream = pa.table({"id": kept}), io.BytesIO()
    with pa.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    matches = JobMatches({"id": keys}, [1] * len(keys), CLASSES)
    matches.classes = {1: ()}
    block = results.of_values(0, [b"1"] * len(kept))
    matches.add_blocks(1, [msgspec.structs.replace(block, kept=stream.getvalue())])
    return sorted(matches.errors(False)[0][1])


def test_keys_of_a_job_are_compared_as_text():
    assert of_job([5, 6, 7], ["7", 5.0, "8"]) == [0, 2]
    assert of_job(["007", "7", None], ["007", None]) == [0]


@pytest.mark.parametrize(
    ("kept", "keys", "cause"),
    [
        (["007", "12"], [7, 12], "the key 7, and the job 007"),
        (["007", "7"], [7], "the key 7, and the job 007"),
        ([7], ["7.0"], "the key 7.0, and the job 7"),
        (["a", "a"], ["a"], "several rows"),
        ([2**60], [float(2**60)], "lost digits"),
    ],
)
def test_keys_that_may_be_mixed_up_are_refused(kept, keys, cause):
    with pytest.raises(InvalidArgument, match=cause):
        of_job(kept, keys)


def blind_feedback(task, output, label, classes=()):
    matches = RequestMatches([], None, [], Tracking(task), is_blind=True)
    matches.classes[1] = classes
    try:
        matches.add(1, False, "sheet", 0, output, label)
        matches.scores("m", "", False)
    except InvalidArgument as error:
        return str(error)
    return matches.feedback("m", "", "")


@pytest.mark.parametrize(
    ("task", "outputs", "label", "classes", "is_refused"),
    [
        ("regression", (1.5, 2.5), "high", (), True),
        ("regression", ("a", "b"), 1, (), True),
        ("classification", (0.25, 0.75), 1, (), True),
        ("classification", (3, 4), "yes", (), True),
        ("classification", (1, 4), True, (), False),
        ("classification", ("yes", "no"), 1, (), True),
        ("classification", ("yes", "no"), "YES", (), False),
        ("classification", ("yes", "no"), "YES", ("yes", "no"), True),
    ],
)
def test_blind_sender_gets_the_same_response_for_any_output(task, outputs, label, classes, is_refused):
    first, second = (blind_feedback(task, output, label, classes) for output in outputs)
    assert first == second
    assert isinstance(first, str) == is_refused
