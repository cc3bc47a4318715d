"""One real agent among slow, growing and crashing processes. checks.py has what must hold."""

from tests.simulation.worker.scenario import failures_of
from tests.support.seeds import seeds

KNOWN_FAILURES = {
    "growth is counted": "memory is measured only after loads and tasks",
    "memory returns below its limit": "likewise",
    "state is lost last": "a deploy evicts another app before the version that it replaces",
    "no economy cuts work": "a scale-down ends a process with a stream",
    "a load that fits begins at once": "the keeper waits for each stop",
    "memory is held until the exit": "a stopping process is miscounted",
    "wake gives a process": "likewise",
    "polls count the processes": "likewise",
    "an idle app sleeps": "the worker ignores `sleep_after_s`",
    "a sleeper stays asleep": "likewise",
    "polls tell who sleeps": "likewise",
}
"""The checks that the worker fails, and why. The usual seeds must find each."""
RARE_FAILURES = {
    "a last process stays": "the replaced version of an app with a volume keeps its memory after its exit",
    "only an idle app sleeps": "likewise",
    "growth alone ends no state": "the load of a kept model evicts an app with state",
    "no process is leaked": "the agent's stop does not wait for a process that a cancelled task was closing",
    "no task fails": "a closed host goes on loading; a process dies in its load during the search for poison rows",
    "deploys end": "a restart waits for the load lock, whose holder waits for that restart",
    "restarts end": "likewise",
    "tasks are done": "likewise",
}
"""Those that only the long search may find."""


def test_a_worker_keeps_its_promises():
    stories = {}
    for seed in seeds(360):
        stories = failures_of(seed) | stories
    unknown = [story for check, story in stories.items() if check not in KNOWN_FAILURES | RARE_FAILURES]
    assert not unknown, "\n\n".join([*unknown, "To replay: python -m tests.simulation.worker SEED SEED ''"])
    assert KNOWN_FAILURES.keys() <= stories.keys()
