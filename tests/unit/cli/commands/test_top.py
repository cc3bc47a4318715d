# `idunno top`: one screen of the cluster.
from rich.console import Console

from idunno.cli.common.top_screen import ModelRequests, Screen, screen, shares
from idunno.coordinator.api import Member
from tests.support.fake_cluster import model


def test_tables_share_the_lines_and_one_that_is_short_leaves_its_part_to_the_others():
    assert shares([100, 2, 50], 20) == [9, 2, 9]
    assert shares([3, 2], 20) == [3, 2]
    assert shares([3, 2], -1) == [0, 0]


def test_a_short_screen_keeps_the_machine_that_has_failed_and_obeys_no_text():
    members = [
        Member(f"n{i}", "id", "a:1", "failed" if i == 77 else "active", "worker", 0, "1", 1, "") for i in range(100)
    ]
    console = Console(width=60, color_system=None)
    with console.capture() as captured:
        console.print(screen(Screen(None, members, problems=["[red]\x1b[2J" + "x" * 100]), 12))
    lines = captured.get().splitlines()
    assert len(lines) == 12
    assert lines[1].startswith("not all is shown: [red]\\x1b[2J")
    assert lines[4].split() == ["n77", "failed", "worker"]
    assert lines[-1] == "and 93 more"


def test_a_model_with_errors_comes_first_with_its_latency():
    requests = [ModelRequests("ill", 0.002, 0.04, 0.25, 7)]
    console = Console(width=100, color_system=None)
    with console.capture() as captured:
        console.print(screen(Screen(None, [], models=[model("idle"), model("ill")], requests=requests), None))
    ill, idle = (line.split()[5:9] for line in captured.get().splitlines()[-2:])
    assert (ill, idle) == (["2.0", "40.0", "25.0%", "7"], ["-"] * 4)
