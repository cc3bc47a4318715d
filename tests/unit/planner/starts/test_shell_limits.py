"""Start scripts that are too large to follow."""

from __future__ import annotations

import pytest

from idunno.planner.starts.steps import CALLS_MAX, SCRIPTS_MAX, Shell


@pytest.mark.parametrize(("line", "limit"), [("sh -c true\n", SCRIPTS_MAX), ("f() { A=1; }; f\n", CALLS_MAX)])
def test_a_start_is_a_guess_if_part_of_its_script_is_unread(line, limit):
    for count, runs in (1, True), (limit + 1, None):
        steps = Shell({}, lambda path: None).steps("start.sh", ("sh", "-c", "python app.py\n" + line * count))
        assert steps[0].runs is runs
