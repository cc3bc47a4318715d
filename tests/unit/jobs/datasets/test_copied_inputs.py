"""A plain input that was copied is told from one that was edited."""

from __future__ import annotations

import pytest

from idunno.jobs.datasets.copied_inputs import probably_copied, with_restored_inputs
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.store import Entry

SECOND = 10**9
WHOLE = 1_790_000_000 * SECOND
FINE = WHOLE + 123_456_789


def file(number, time=FINE, size=9):
    return Entry(f"{number}.csv", size, f"{size}-{time}")


def manifest(files, history=0):
    parts = [Part(one.name, "done", [one], "old" if at < history else "new", "") for at, one in enumerate(files)]
    return Manifest(job="", input="", plan="", model="new", options={}, types=None, cost=None, parts=parts)


@pytest.mark.parametrize(
    ("before", "now", "size", "is_same"),
    [
        (FINE, WHOLE, 9, True),
        (WHOLE, FINE, 9, True),
        (FINE, FINE - 89, 9, True),
        (FINE, WHOLE, 8, False),
        (FINE, FINE + 1, 9, False),
        (WHOLE, WHOLE + SECOND, 9, False),
    ],
)
def test_only_a_truncated_time_is_the_same_file(before, now, size, is_same):
    listed = [file(0, now, size)]
    (part,) = with_restored_inputs(manifest([file(0, before)]), listed).parts
    assert (part.inputs == listed) == is_same


@pytest.mark.parametrize(
    ("history", "touched", "size", "copied"),
    [(10, 9, 9, 9), (1, 10, 9, 10), (3, 3, 9, 3), (10, 3, 9, 0), (1, 1, 9, 0), (10, 10, 8, 0)],
)
def test_new_times_are_a_copy_if_nearly_all_files_have_them(history, touched, size, copied):
    scored = [file(number) for number in range(10)]
    listed = [file(number, FINE + SECOND, size) for number in range(touched)] + scored[touched:]
    assert len(probably_copied(manifest(scored, history), "new", listed)) == copied
