# A typing mistake in `predict` fails the set-up, so that the version that serves goes on.
# ruff: noqa: F811
import pytest

from tests.unit.worker.python_models import serve  # noqa: F401


@pytest.mark.parametrize("annotation", ["np.ndarray", "list[str]"])
def test_a_name_that_does_not_exist_fails_the_set_up(serve, annotation):
    with pytest.raises(ValueError, match=r"its code has a mistake: .*'batc' is not defined.*model.py line 3"):
        serve(f"def predict(batch: {annotation}): return batc")


def test_what_made_up_queries_may_cause_does_not(serve):
    model = serve("def predict(batch):\n    if batch[0, 0] == 77: found = [1]\n    return found")
    assert model([77]) == [1]
