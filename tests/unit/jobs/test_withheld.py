"""Which models are said to lack a kept column."""

import logging

import pytest

from idunno.client.engines.predictor import Predictor
from idunno.client.engines.requests import Plan
from idunno.jobs.withheld import withheld_note
from idunno.models.openai import CHAT
from idunno.models.options import Options
from idunno.models.signature import DATETIME, JSON, TEXT, Column, Parameter, Signature, TensorSpec

KEEP = Options(keep=("key", "tier"))


def taking(meaning, kind=JSON, shape=(None,), columns=(), **more):
    return Signature("python", (TensorSpec("x", kind, shape, 0, meaning, columns=columns),), (), **more)


@pytest.mark.parametrize(
    ("signature", "named"),
    [
        (taking("values"), ["key", "tier"]),
        (taking("values", route="/predict"), ["key", "tier"]),
        (taking("columns"), ["key", "tier"]),
        (taking("columns", schema=(Column("key", DATETIME),)), ["tier"]),
        (taking("numbers", "float32", (None, None)), ["key", "tier"]),
        (taking("values", endpoints=(CHAT,), parameters=(Parameter("tier", "str"),)), ["tier"]),
        (taking("values", schema=(Column("amount", TEXT),)), []),
        (taking("columns", columns=("amount",)), []),
        (taking("numbers", "float32", (None, 1), columns=("amount",)), []),
        (taking("text", TEXT), []),
    ],
)
def test_a_model_that_may_read_any_column_is_told_which_it_lacks(signature, named):
    assert [name for name in KEEP.keep if name in withheld_note(signature, KEEP)] == named
    assert not withheld_note(signature, Options(keep_all=True))


@pytest.mark.parametrize(
    ("signature", "chosen", "way"),
    [
        (taking("values"), KEEP, "keep_all=True"),
        (taking("text", TEXT), Options(keep=("review",)), "column='review'"),
        (taking("text", TEXT), Options(keep=("review",), column="review"), ""),
        (taking("text", TEXT), KEEP, ""),
    ],
)
def test_a_predictor_says_so_where_it_is_made(caplog, signature, chosen, way):
    with caplog.at_level(logging.WARNING):
        Predictor._of(None, Plan("m", 1, signature, chosen, False, False, 1.0), None, None)
    assert [way in text for text in caplog.messages] == ([True] if way else [])
