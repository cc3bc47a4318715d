"""Following a Delta table's files back through its log."""

from __future__ import annotations

import itertools
import json
import random

import pytest

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets import lineage
from idunno.jobs.datasets.delta import LiveFile
from idunno.jobs.datasets.log_entries import Move, parse_entry


def files(names):
    return [LiveFile(name, 1, [], None) for name in names]


@pytest.mark.parametrize("seed", range(50))
def test_sources_have_the_rows_of_their_bundle_however_much_of_the_log_is_left(seed):
    rng, names = random.Random(seed), map(str, itertools.count())
    rows, live, scored, bundles = {}, [], set(), []
    for _ in range(12):
        moves = []  # the log forgets every earlier night
        for _ in range(rng.randint(1, 4)):
            if len(live) < 2 or rng.random() < 0.5:
                removed, added = [], [next(names)]
                rows[added[0]] = {f"{added[0]}.{at}" for at in range(3)}
            else:
                removed, added = (
                    rng.sample(live, rng.randint(2, len(live))),
                    [next(names), next(names)][: rng.randint(1, 2)],
                )
                mixed = sorted(row for name in removed for row in rows[name])
                rows |= {name: set(mixed[at :: len(added)]) for at, name in enumerate(added)}
            live = [*(name for name in live if name not in removed), *added]
            moves.insert(0, Move(files(removed), files(added), changes_data=not removed))
        bundles, broken = lineage.trace(files(live), moves, bundles, lambda file: file.path in scored)
        inputs = [file.path for file in lineage.unbundled(files(live), bundles)]
        assert sorted(row for name in inputs for row in rows[name]) == sorted(
            row for name in live for row in rows[name]
        )
        assert (scored - set(inputs), broken) == (set(), [])
        scored.update(inputs)


def entry(*actions):
    lines = (json.dumps({kind: {"path": path, "dataChange": False, **more}}) for kind, path, more in actions)
    moves = parse_entry("entry", "\n".join(lines).encode()).moves
    return [([one.path for one in move.removed], [one.path for one in move.added]) for move in moves]


def test_a_compaction_is_followed_for_each_partition_if_the_log_tells_it():
    one, two = ({"partitionValues": {"k": value}} for value in "12")
    adds = ("add", "k=1/c", one), ("add", "k=2/d%20", two)
    expected = [(["k=1/a"], ["k=1/c"]), (["k=2/b"], ["k=2/d "])]
    assert entry(("remove", "k=1/a", one), ("remove", "k=2/b", {}), *adds) == expected
    assert entry(("remove", "k=1/a", one), ("remove", "random/b", {}), *adds) == []
    assert entry(*adds) == []  # as when statistics are computed again


@pytest.mark.parametrize("content", [b"{", b'{"add": {}}', b'{"add": {"path": "a", "deletionVector": {"x": 1}}}'])
def test_a_damaged_entry_is_named(content):
    with pytest.raises(InvalidArgument, match=r"7\.json"):
        parse_entry("7.json", content)
