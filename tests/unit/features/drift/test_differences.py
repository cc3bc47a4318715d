# Whether a day differs from those before it: never by chance, and always if it plainly does.
from __future__ import annotations

import random

import msgspec
import pytest

from idunno.features.drift.cli import lines
from idunno.features.drift.core.days import DAYS_KEPT, PARTS_MAX, by_day, kept, report
from idunno.features.drift.core.differences import differences
from idunno.features.drift.core.profile import Profile, columns_of, least, mark, merged


def usual(rng):
    return {
        "normal": rng.gauss(1e6, 0.01),
        "skewed": rng.lognormvariate(0, 3),
        "flag": float(rng.random() < 0.1),
        "gaps": rng.random() if rng.random() < 0.9 else None,
        "colour": rng.choices(["red", "green", "blue"], [70, 25, 5])[0],
        "town": f"town {int(rng.expovariate(1 / 20))}",
        "customer": f"c{rng.getrandbits(40)}",
    }


def profile(rows, day=1, *, version=1, total=0, answer=lambda row: {}, process=""):
    marks, total = [mark(row) for row in rows], total or len(rows)
    inputs = columns_of(rows, marks, total, are_inputs=True)
    answers = columns_of([answer(row) for row in rows], marks, total, are_inputs=False)
    said = {"day": day, "version": version, "rules": "r", "owner": "ana", "process": process}
    return Profile(rows=total, marks=least(marks), inputs=inputs, answers=answers, **said)


def drawn(rng, count, change=lambda row: {}):
    return [row | change(row) for row in (usual(rng) for _ in range(count))]


@pytest.mark.slow
def test_the_same_distribution_never_differs_however_it_was_sampled():
    rng = random.Random(1)
    days = [
        merged([profile(drawn(rng, count), total=count * rng.choice([1, 1, 100])) for count in counts])
        for counts in [(512,), (60,), (512, 512, 3), (2,) * 40, (150, 20)] * 6
    ]
    found = [differences(day, days[at + 1 : at + 1 + back]) for at, day in enumerate(days[:-1]) for back in (1, 2, 7)]
    assert len(found) > 80
    assert all(one == [] for one in found)


@pytest.mark.parametrize(
    ("column", "change", "words"),
    [
        ("normal", lambda row: row["normal"] + 0.01, "median"),
        ("gaps", lambda row: row["gaps"] if row["skewed"] < 4 else None, "missing in"),
        ("skewed", lambda row: str(row["skewed"]).replace(".", ","), "text in 100 %, before in 0 %"),
        ("colour", lambda row: "RED" if row["flag"] else row["colour"], "'RED' in"),
        (
            "normal",
            lambda row: row["normal"] * (1000 if row["colour"] == "green" and row["skewed"] < 4 else 1),
            "to 1e+09",
        ),
    ],
)
def test_a_change_is_found_in_its_column_alone(column, change, words):
    rng = random.Random(2)
    before, today = profile(drawn(rng, 512)), profile(drawn(rng, 512, lambda row: {column: change(row)}), 2)
    [found] = differences(today, [before])
    assert (found.column, found.side) == (column, "input")
    assert words in found.how


def test_a_key_that_no_row_has_any_more_is_missing():
    rng = random.Random(7)
    before, whole = profile(drawn(rng, 512)), profile(drawn(rng, 512), 2)
    renamed = profile(
        [{name.replace("flag", "Flag"): cell for name, cell in usual(rng).items()} for _ in range(512)], 2
    )
    assert {one.column: one.how for one in differences(renamed, [before])} == {
        "flag": "missing in 100 %, before in 0 %",
        "Flag": "missing in 0 %, before in 100 %",
    }
    assert merged([renamed, whole]).inputs["flag"].missing == 0.5  # also if only one process saw that


def test_a_few_rows_that_come_again_and_again_prove_nothing():
    rng = random.Random(3)
    before = [profile(drawn(rng, 512))]
    assert differences(profile(drawn(rng, 5) * 100, 2), before) is None
    for _ in range(5):
        on_each_node = profile(drawn(rng, 60) * 8, 2)
        assert differences(merged([on_each_node] * 5), before) == []


def test_answers_are_compared_within_a_version_and_the_command_names_the_column():
    rng = random.Random(4)
    first = profile(drawn(rng, 200), 1, answer=lambda row: {"label": "no"})
    second, other = (profile(drawn(rng, 200), 2, version=v, answer=lambda row: {"label": "yes"}) for v in (1, 2))
    assert list(lines(report("m", by_day([first, second, other]), ["n3"], "day {}".format))) == [
        "drift of inputs and outputs (days in UTC, without the rows of n3)",
        "  day 2 version 2, 200 rows: no drift",
        "  day 2 version 1, 200 rows: drift from the days before",
        "    output label: 'yes' in 100 %, before in 0 %",
        "  day 1 version 1, 200 rows: the first day",
    ]


def test_a_profile_names_no_customer():
    rng = random.Random(5)
    frequent = drawn(rng, 512, lambda row: {"customer": "c-big" if row["flag"] else row["customer"]})
    for rows in (frequent, drawn(rng, 10) * 50):
        assert profile(rows).inputs["customer"].labels == {}
    assert set(profile(frequent).inputs["colour"].labels) == {"red", "green", "blue"}
    assert len(msgspec.msgpack.encode(profile(frequent))) < 3_000


def test_what_a_node_keeps_is_bounded_and_loses_no_rows():
    rng, profiles = random.Random(6), []
    for day in range(1, 13):
        for process in range(12):
            profiles = kept(
                [profile(drawn(rng, 3), day, process=f"{day} {process}"), *profiles], day, {f"{day} {process}"}
            )
    assert len(profiles) == DAYS_KEPT - 1 + PARTS_MAX + 1
    assert [(one.day, one.rows) for one in by_day(profiles)] == [(day, 36) for day in range(12, 4, -1)]
