from __future__ import annotations

import pickle

import msgspec
import pytest

from idunno.base.causes.cause import NO_CAUSE, Cause, Why
from idunno.base.causes.previous_release import cause_in
from idunno.base.causes.stored_records import cause_to_store
from idunno.base.errors import InternalError, ModelFailed, NoQuorum, TooLarge, from_code, kind_of, quorum_lost
from idunno.base.version import REPLACED
from idunno.client.engines.backends import predictor_error
from idunno.gateway.inference.core.request import RequestTimedOut
from idunno.models import invocations
from idunno.runner.interface.model import BatchRejected
from idunno.scheduler.api.durable import StoredResponse
from idunno.wire.codec import decode, decode_error, encode, encode_error

ERRORS = [
    ModelFailed.of_row(3, "no"),
    ModelFailed.of_row(3, "ImportError: no", Why.ENVIRONMENT),
    BatchRejected(300, "no"),
    invocations.encode_error(ModelFailed, 500, "INTERNAL_ERROR", "OSError: no", Why.ENVIRONMENT),
    quorum_lost("no leader is known"),
    RequestTimedOut("the request timed out waiting for model m"),
    InternalError(f"restart node n1: {REPLACED}").because(Why.RELEASE_REPLACED),
]


class OldErrorHead(msgspec.Struct, array_like=True):
    """As 0.8.0 reads and writes it."""

    code: str
    text: str


@pytest.mark.parametrize("error", ERRORS)
def test_a_cause_arrives_whatever_the_wording(error):
    reworded = from_code(error.code, "other words", error.cause)
    assert decode_error(encode_error(reworded)).cause == error.cause != NO_CAUSE
    assert pickle.loads(pickle.dumps(reworded)).cause == error.cause


@pytest.mark.parametrize("error", ERRORS)
def test_the_same_words_without_the_cause_mean_nothing(error):
    assert decode_error(encode_error(from_code(error.code, str(error)))).cause == NO_CAUSE


@pytest.mark.parametrize("error", ERRORS)
def test_the_previous_release_tells_the_cause_by_the_words(error):
    head = decode(encode_error(error), OldErrorHead)
    assert decode_error(encode(head)).cause == error.cause


def test_a_durable_request_keeps_the_status_of_mlflow_and_takes_none_from_words():
    def stored(response):
        return msgspec.json.decode(msgspec.json.encode(response), type=StoredResponse).failure()

    error = invocations.encode_error(ModelFailed, 500, "INTERNAL_ERROR", "no")
    for response in (StoredResponse.of_error(error), StoredResponse(0, error=str(error), code=error.code)):
        assert invocations.decode_error(stored(response)) == (500, "INTERNAL_ERROR", "no")
    assert invocations.decode_error(stored(StoredResponse.of_error(ModelFailed(str(error))))) is None


def test_the_previous_release_reports_a_kill_in_words():
    assert cause_in("", "it did not answer a request within 60 s") == Cause(Why.KILLED_AT_TIMEOUT)
    assert cause_in("", "exit status 1") == cause_in(NoQuorum.code, "give a longer timeout") == NO_CAUSE


def test_a_lone_surrogate_in_a_reason_breaks_no_response():
    assert decode_error(encode_error(ModelFailed.of_row(1, "\ud800"))).bad_row == (1, "?")


@pytest.mark.parametrize(
    ("exception", "kind"),
    [
        (ConnectionRefusedError("no"), Why.ENVIRONMENT),
        (MemoryError(), Why.ENVIRONMENT),
        (RuntimeError("it is down"), Why.ENVIRONMENT),
        (AttributeError("'Tree' object has no x"), Why.ENVIRONMENT),
        (ExceptionGroup("tasks", [ImportError("no")]), Why.ENVIRONMENT),
        (KeyError("OSError"), ""),
        (RuntimeError("mat1 and mat2 shapes cannot be multiplied"), ""),
        (AttributeError("'int' object has no attribute 'lower'"), ""),
    ],
)
def test_an_exception_is_classified_where_it_is_caught(exception, kind):
    report = ModelFailed("OSError: other words")
    report.__cause__ = exception
    assert kind_of(exception) == kind_of(report) == kind


@pytest.mark.parametrize("exception", [ValueError("no"), RuntimeError("no")])
def test_a_predictor_halves_a_rejected_batch_whatever_the_model_has_raised(exception):
    assert isinstance(predictor_error(BatchRejected(300, "no").due_to(exception), wants_search=True), TooLarge)
    of_row = ModelFailed.of_row(3, "no", kind_of(exception))
    assert predictor_error(of_row, wants_search=True) is of_row


def test_a_record_gets_a_cause_only_if_all_nodes_read_it():
    assert [cause_to_store(NO_CAUSE, version) for version in (11, 12)] == [None, NO_CAUSE]
