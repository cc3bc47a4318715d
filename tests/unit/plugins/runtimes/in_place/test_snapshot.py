"""A snapshot relies on details of CPython that differ between its releases."""

import copy
import gc
from collections import OrderedDict

import numpy as np

from idunno.plugins.runtimes.in_place.snapshot import Snapshot

EDITS = {
    "attribute": lambda one: setattr(one, "alpha", 2.5),
    "last attribute": lambda one: setattr(one, "last", 2.5),
    "new attribute": lambda one: setattr(one, "beta", 1),
    "deleted attribute": lambda one: delattr(one, "alpha"),
    "attribute by vars": lambda one: vars(one).update(alpha=2.5),
    "new dict of attributes": lambda one: setattr(one, "__dict__", vars(one) | {"alpha": 2.5}),
    "swapped attributes": lambda one: vars(one).update(alpha=one.last, last=one.alpha),
    "first item": lambda one: one.items.__setitem__(0, 7),
    "order of items": lambda one: one.items.reverse(),
    "list in a tuple": lambda one: one.pair[1].__setitem__(0, 7),
    "value": lambda one: one.by_name.update(a=7),
    "key": lambda one: one.by_name.update(b=one.by_name.pop("a")),
    "order of keys": lambda one: one.ordered.move_to_end(1),
    "array": lambda one: one.weights.fill(7),
}


class Estimator:
    __module__ = "sklearn"

    def __init__(self, inner=None):
        self.alpha, self.inner, self.items, self.pair = 1.5, inner, [1, 2], ("a", [1])
        self.by_name, self.ordered, self.weights = {"a": 1}, OrderedDict({1: 0, 2: 0}), np.zeros(2)
        self.last = None


def with_many_attributes():
    """Too many for the values to stay inside the object."""
    model = Estimator(Estimator())
    for one in (model, model.inner):
        vars(one).update({f"extra_{number}": number for number in range(40)})
    return model


def test_every_edit_is_found_and_nothing_else():
    for name, edit in EDITS.items():
        for is_inner in (False, True):
            for model in (Estimator(Estimator()), copy.deepcopy(Estimator(Estimator())), with_many_attributes()):
                snapshot = Snapshot(model)
                gc.collect(0)  # which stops tracking some containers
                assert snapshot.is_current(model), name
                edit(model.inner if is_inner else model)
                assert not snapshot.is_current(model), name
