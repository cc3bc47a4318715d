"""One real agent among slow, growing and crashing processes. checks.py has what must hold."""

from tests.simulation.worker.scenario import failures_of
from tests.support.seeds import seeds


def test_a_worker_passes_all_checks():
    stories = {}
    for seed in seeds(360):
        stories = failures_of(seed) | stories
    assert not stories, "\n\n".join([*stories.values(), "To replay: python -m tests.simulation.worker SEED SEED ''"])
