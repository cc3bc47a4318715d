"""The kernel against the plain definition of an ensemble. These also run under the sanitizers."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from idunno.plugins.runtimes.trees import fallback, kernel
from idunno.plugins.runtimes.trees.ensemble import Ensemble
from idunno.plugins.runtimes.trees.kernel import Kernel, variants
from idunno.plugins.runtimes.trees.layout import lay_out
from tests.support.seeds import seeds
from tests.unit.plugins.runtimes.trees.generated import (
    assert_same_bits,
    case,
    expected_scores,
    grown,
    kernels,
    symmetric,
)


@pytest.mark.parametrize("seed", seeds(320))
@pytest.mark.sampled
def test_scores_do_not_depend_on_variant_batch_or_place(seed):
    ensemble, rows = case(seed)
    layout, expected = lay_out(ensemble), expected_scores(ensemble, rows)
    order = np.random.default_rng(seed).permutation(len(rows))
    assert layout.is_symmetric or seed % 4 != 3
    for name, score in kernels(layout).items():
        assert_same_bits(score(rows), expected, name)
        assert_same_bits(score(rows[order]), expected[order], name)
        for part in (slice(0), slice(1), slice(-3, None), slice(5, 40)):
            assert_same_bits(score(rows[part]), expected[part], name)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sampled
def test_a_matrix_may_have_any_type_and_strides(seed):
    ensemble, rows = case(seed)
    unaligned = np.zeros(rows.nbytes + 1, np.uint8)[1:].view(float).reshape(rows.shape)
    unaligned[:] = rows
    with np.errstate(over="ignore"):
        narrow = rows.astype(np.float32)
    repeated, integers = np.broadcast_to(rows[0], rows.shape), np.ones(rows.shape, np.int16)
    for matrix in (
        np.asfortranarray(rows),
        rows[::-2, ::-1],
        unaligned,
        narrow,
        narrow.astype(">f4"),
        repeated,
        integers,
    ):
        for name, score in kernels(lay_out(ensemble)).items():
            assert_same_bits(score(matrix), expected_scores(ensemble, matrix), name)


def test_a_matrix_of_another_width_is_refused():
    ensemble, rows = case(0)
    for matrix in (rows[:, 1:], rows[0], np.tile(rows, 2)):
        with pytest.raises(ValueError, match="features"):
            Kernel(lay_out(ensemble))(matrix)


@pytest.mark.parametrize("shape", ["deep", "widest swept", "widest symmetric", "too wide to sweep"])
@pytest.mark.sampled
def test_trees_of_any_depth_and_width(shape):
    random = np.random.default_rng(0)
    thresholds = random.normal(size=(40, 50))
    if shape == "deep":  # every row goes right, except by chance
        tree = grown(random, 1500, thresholds - 4, 1, float, chain=True)
        is_inner = tree.left[tree.left] >= 0
        sides = np.where(is_inner & (tree.left >= 0), (tree.right, tree.left), (tree.left, tree.right))
        tree = replace(tree, left=sides[0], right=sides[1], edges={})
    else:
        tree = symmetric(random, 16 + (shape == "too wide to sweep"), thresholds, 1, float)
        tree.threshold[1] += shape == "widest swept"
    ensemble, rows = Ensemble([[tree]], np.zeros(1), 40), random.normal(size=(600, 40))
    layout, expected = lay_out(ensemble), expected_scores(ensemble, rows)
    assert layout.is_symmetric == (shape in ("widest symmetric", "too wide to sweep"))
    for name, score in ({"chosen": Kernel(layout)} if shape == "too wide to sweep" else kernels(layout)).items():
        assert_same_bits(score(rows), expected, name)


def test_threads_share_a_kernel():
    ensemble, rows = case(1)
    score, rows = Kernel(lay_out(ensemble)), np.resize(rows, (3000, ensemble.width))
    parts = [slice(first, None) for first in (0, 2999, 700, 2990) * 4]
    with ThreadPoolExecutor(4) as threads:
        found = list(threads.map(lambda part: score(rows[part]), parts))
    expected = expected_scores(ensemble, rows)
    for part, scores in zip(parts, found, strict=True):
        assert_same_bits(scores, expected[part])


def test_the_environment_selects_only_a_variant_that_the_cpu_runs(monkeypatch):
    make = partial(Kernel, lay_out(case(0)[0]))
    for wanted, chosen in ((variants()[-1], variants()[-1]), ("avx1024", variants()[0]), ("", variants()[0])):
        monkeypatch.setenv(kernel.VARIANT, wanted)
        assert make().variant == chosen


@pytest.mark.parametrize("seed", range(6))
def test_the_fallback_equals_the_kernel(seed):
    ensemble, rows = case(seed)
    start = np.zeros(ensemble.groups[0][0].value.shape[1], ensemble.start.dtype)
    ensemble = Ensemble(ensemble.groups[:1], start, ensemble.width)
    assert_same_bits(fallback.scores_of(lay_out(ensemble), rows), expected_scores(ensemble, rows))
