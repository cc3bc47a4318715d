"""A ColumnTransformer of which only some branches have a compiled form.

The others may be anyone's code. They run once for each call, and never on synthetic rows.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np

from idunno.plugins.runtimes.compiled.guard import Sampling
from idunno.plugins.runtimes.compiled.model import SPARSE_WIDTH_MAX
from idunno.plugins.runtimes.compiled.parts import FLOAT64, Unsupported
from idunno.plugins.runtimes.in_place.arguments import CSR, NUMBERS, Rows, Table
from idunno.plugins.runtimes.in_place.forms import Form, Library
from idunno.plugins.runtimes.in_place.programs import of_transformer
from idunno.plugins.runtimes.in_place.results import are_same, csr_hstack, csr_of
from idunno.plugins.runtimes.interface.compiling import checking
from idunno.plugins.runtimes.tabular.estimators import class_of


@dataclass(eq=False)
class _Finished:
    """A branch that has already run, in a call that the library completes."""

    outcome: Any

    def transform(self, columns: Any) -> Any:
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


class Branches(Form):
    """The form of the compiled branches, with the others around it. Raises Unsupported."""

    def __init__(self, library: Library, model: Any, rows: Table) -> None:
        self._model = model = copy(model)
        self._custom: dict[str, tuple[Any, Any]] = {}
        """By label: the transformer, and its column or columns."""
        self._order: list[str | slice] = []
        """A custom branch's label, or a compiled one's columns among those of all."""
        first = 0
        for label, part, chosen in model.transformers_:
            names = model.feature_names_in_[model._transformer_to_input_indices[label]]
            width = model.output_indices_[label].stop - model.output_indices_[label].start
            if part == "drop" or not len(names):
                continue
            if not set(names) <= set(rows.names):
                raise Unsupported("its input lacks a column")
            if width <= SPARSE_WIDTH_MAX and self._compiles(label, rows):
                self._order.append(slice(first, first := first + width))
            else:
                self._order.append(label)
                self._custom[label] = part, names[0] if np.isscalar(chosen) else names
        if model.transformer_weights or not first or any(isinstance(part, str) for part, _ in self._custom.values()):
            raise Unsupported("its branches are compiled one by one")
        self._rest = self._with(dict.fromkeys(self._custom, "drop"), is_dense=True)
        super().__init__(of_transformer(self._rest, rows), library, self._rest, rows)
        self.how += f", but for the branches {', '.join(self._custom)}"
        self._stacking = Sampling()
        self._stacks_alike: bool | None = None
        """Whether it joins the branches' results as the library does; None: not compared yet."""

    def _compiles(self, label: str, rows: Table) -> bool:
        try:
            of_transformer(self._with({one: "drop" for one, _, _ in self._model.transformers_ if one != label}), rows)
        except Unsupported:
            return False
        return True

    def _with(self, parts: Mapping[str, Any], *, is_dense: bool = False) -> Any:
        """A copy of the model with some branches replaced."""
        made = copy(self._model)
        made.transformers_ = [(label, parts.get(label, part), chosen) for label, part, chosen in made.transformers_]
        made.sparse_output_, made.n_jobs = made.sparse_output_ and not is_dense, None
        return made

    def prepare(self, model: Any, rows: Rows) -> Any:
        if self._stacks_alike is not False:
            compiled = super().prepare(self._rest, rows)
            if type(compiled) is np.ndarray and compiled.dtype == FLOAT64 and not self._warnings:
                return compiled
        self._stacks_alike = False
        raise Unsupported("its branches are compiled one by one")

    def finish(self, prepared: Any, rows: Rows) -> Any:
        from sklearn.utils import _safe_indexing

        outcomes: dict[str, Any] = {}
        for label, (part, names) in self._custom.items():
            try:
                columns = rows.given[names] if isinstance(names, str) else _safe_indexing(rows.given, names, axis=1)
                outcomes[label] = part.transform(columns)
            except ValueError as error:  # the library rewords one
                return self._by_library(outcomes | {label: error}, rows)
        if not all(_is_plain(one, rows.count) for one in outcomes.values()):
            self._stacks_alike = False
            return self._by_library(outcomes, rows)
        result = self._stacked([prepared[:, one] if isinstance(one, slice) else outcomes[one] for one in self._order])
        if self._stacks_alike and (not self._stacking.is_due(rows.count) or checking.is_busy()):
            return result
        if checking.is_busy():
            return self._by_library(outcomes, rows)
        with self._stacking.comparing(), checking.check():
            expected = self._by_library(outcomes, rows)
            self._stacks_alike = are_same(result, expected)
        return expected

    def _by_library(self, outcomes: Mapping[str, Any], rows: Rows) -> Any:
        return self._library(self._with({label: _Finished(one) for label, one in outcomes.items()}), rows.given)

    def _stacked(self, parts: list[Any]) -> Any:
        from scipy import sparse

        if not self._model.sparse_output_:
            return np.hstack([one.toarray() if sparse.issparse(one) else one for one in parts])
        runs = groupby(parts, sparse.issparse)
        return csr_hstack([one for is_csr, run in runs for one in (run if is_csr else [csr_of(np.hstack([*run]))])])


def _is_plain(result: Any, count: int) -> bool:
    """Whether a branch's result is a matrix of numbers, which the library stacks as it is."""
    if (kind := class_of(result)) == "pandas.DataFrame":
        types = {one.dtype for one in result._iter_column_arrays()}
        is_plain = types <= NUMBERS and (len(types) == 1 or np.dtype(bool) not in types)
    else:
        is_plain = (
            kind == "numpy.ndarray" or (kind in CSR and result.has_canonical_format)
        ) and result.dtype in NUMBERS
    return bool(is_plain and result.ndim == 2 and result.shape[0] == count and result.shape[1])
