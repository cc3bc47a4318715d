"""Looks into the scheduler's queues."""


def is_ready(queues, job, task):
    """Whether the task is queued or withheld."""
    known = queues._jobs.get(job)
    return known is not None and task not in known.taken and queues._ready.attempts(job, task) >= 0
