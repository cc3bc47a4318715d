"""Trees in one form for all libraries. Each library's reader translates its rules into this."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array


class UnusableTrees(Exception):
    """The trees are damaged, too large, or of an unknown kind. The message says why, for users."""


@dataclass(frozen=True, slots=True)
class Tree:
    """Arrays by node; the root is node 0. A row goes right if its value exceeds the threshold."""

    left: Array  # negative for a leaf
    right: Array
    feature: Array
    threshold: Array
    missing_left: Array
    value: Array  # a row of scores for each node
    edges: Mapping[int, Array] = field(default_factory=dict)
    """For nodes that split by a set of values, instead of their threshold: a row goes right if its
    value exceeds an odd number of these."""


@dataclass(frozen=True, slots=True)
class Ensemble:
    """A row's scores are `start`, plus the leaves of each group in the order of its trees."""

    groups: Sequence[Sequence[Tree]]
    """One for each score, or one whose leaves have all scores."""
    start: Array
    """Its type, float32 or float64, is that of the sums."""
    width: int
    """The number of features."""
    rounds_inputs: bool = False
    """Whether a value is rounded to float32 before it is compared."""


@contextmanager
def reading() -> Iterator[None]:
    """Raises UnusableTrees for what a damaged document makes its reader raise."""
    try:
        with np.errstate(all="ignore"):
            yield
    except (ValueError, LookupError, OverflowError, RecursionError) as error:
        raise UnusableTrees(f"its trees cannot be read ({type(error).__name__})") from error


def below(values: Array) -> Array:
    """The thresholds that these values just exceed."""
    thresholds: Array = np.nextafter(np.asarray(values, float), -np.inf)
    return thresholds


def edges_of(codes: Array) -> Array:
    """Of the values that round down to one of these categories."""
    return below(np.setxor1d(codes, codes + 1))


def members_of(words: Array) -> Array:
    """The numbers in a bitset of 32-bit words."""
    return np.flatnonzero(np.unpackbits(words.astype("<u4").view(np.uint8), bitorder="little"))
