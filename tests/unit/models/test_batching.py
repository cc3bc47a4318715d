# The batching policy, and its stored form.
import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.models import batching
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.plans import Verdict
from idunno.models.signature import Signature, TensorSpec

BARE = Signature("onnx", (), (TensorSpec("y", "float32", (None, None), 0),))
STORED = {
    "made-up queries cannot be run: the first process that loaded the model died": Reason.LOAD_CRASHED,
    "made-up queries cannot be run: KeyError: '{x}'": Reason.UNTRIED,
    "made-up queries cannot be run: the model rejected a batch of 4: no": Reason.REJECTED,
    "the check was inconclusive: all outputs so far are equal": Reason.INCONCLUSIVE,
    "rows have the same outputs alone and together": Reason.PASSED,
    "rows have the same outputs alone and together, apart from random fields": Reason.PASSED_WITH_RANDOM,
    "the place of the output of a query changes with the other queries of a run": Reason.SORTS,
    "the number of outputs of a query changes with the other queries of a run": Reason.INTERACT,
    "its outputs are random, so they cannot be checked": Reason.ALL_RANDOM,
    "the model fails on a batch of rows that it takes alone": Reason.FAILS_TOGETHER,
    "model.toml specifies it": Reason.OTHER,
    "": Reason.OTHER,
}
"""As released nodes write and match them."""


@pytest.mark.parametrize(("why", "reason"), STORED.items())
def test_a_released_sentence_has_its_reason_and_is_stored_unchanged(why, reason):
    signature = Signature("onnx", (), (), batched=False, why=why)
    assert signature.batching.reason is reason
    assert signature.batching.rejection == ("no" if reason is Reason.REJECTED else "")
    assert signature.with_batching(signature.batching) == signature


@given(st.text())
def test_any_stored_sentence_is_kept(why):
    assert batching.to_stored(BatchPolicy(*batching.from_stored(True, False, why))) == (True, False, why)


@pytest.mark.parametrize("mode", Mode)
def test_a_policy_survives_a_signature_and_a_plan(mode):
    policy = BatchPolicy(mode, Reason.INTERACT, "y", merged=False, whole=mode is Mode.ALONE, size=4, axes=(1,))
    assert BARE.with_batching(policy).batching == policy
    other = BatchPolicy(merged=False, size=4, axes=(1,))
    assert Verdict.of(policy).applied_to(other) == (policy if policy.is_decided else other)


@pytest.mark.parametrize(
    "stored",
    [
        {"whole": True},
        {"whole": True, "batched": True, "why": Reason.PASSED.value},
        {"whole": True, "batched": True, "missing_apart": True},
        {"nulls": True, "batched": False, "why": Reason.INTERACT.value.format("output")},
    ],
)
def test_no_verdict_of_an_earlier_release_splits_dataframe_code(stored):
    policy = Signature("python", (), (), merged=False, **stored).batching
    assert (policy.whole, policy.mode) == (True, Mode.ALONE)
    assert Verdict(True, whole=False).applied_to(policy) == policy


def test_a_pipeline_that_an_earlier_release_has_split_is_not_refused_for_its_stored_flag():
    stored = Signature("sklearn", (), (), merged=False, whole=True, batched=True, why=Reason.PASSED.value)
    assert (stored.batching.whole, stored.batching.mode) == (False, Mode.TOGETHER)


@pytest.mark.parametrize("reason", [Reason.UNDECLARED, Reason.UNCHECKED])
def test_earlier_releases_read_code_that_gets_one_call_as_interacting(reason):
    assert reason.value.endswith(Reason.INTERACT.value.format(""))


def test_rewording_a_reason_changes_only_what_users_read(monkeypatch):
    policy = BatchPolicy(axes=(0,)).interacting("y")
    stored = BARE.with_batching(policy)
    monkeypatch.setitem(batching._SHOWN, Reason.INTERACT, "{} depends on its neighbours")
    assert (policy.explanation, policy.rows_interact) == ("y depends on its neighbours", True)
    assert BARE.with_batching(policy) == stored
