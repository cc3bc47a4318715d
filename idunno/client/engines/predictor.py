# The function that engines call on each partition (docs/integrations/spark-dask-ray.md).
#
# Rule 1: it holds only values, and a client without a connection of its own. So it can be pickled,
#         equal predictors have equal pickles, and it outlives the client that made it.
# Rule 2: pyarrow is imported on first use, since every client imports this module.
from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.engines.backends import Backend, Remote
from idunno.client.engines.requests import Plan
from idunno.client.serving.tables import partition_of
from idunno.models.results import column_labels

if TYPE_CHECKING:
    import pyarrow as pa

    from idunno.client.sync import Cluster
    from idunno.formats.outputs import Form
    from idunno.formats.values import Values


class Predictor:
    """Scores partitions with one version of a model. `cluster.predictor` returns it.

    Call it with a frame of pandas or Polars, an Arrow table or batch, a dict of arrays, or an
    iterator of these. `model` and `version` name what it calls.
    """

    def __init__(self, backend: Backend | Cluster, plan: Plan, form: Form | None) -> None:
        """`form`: None for the one that the signature declares. Pickles of release 0.3.0
        have a Cluster."""
        from idunno.client.engines.scoring import Scoring

        self.model, self.version = plan.model, plan.version
        self.__name__ = "predict"  # engines name their tasks by it
        self._backend = backend if isinstance(backend, Backend) else Remote(backend)
        self._plan, self._given_form = plan, form
        self._scoring = Scoring(plan, self._backend)

    @classmethod
    def _of(cls, backend: Backend, plan: Plan, sample: Any, schema: Any) -> Self:
        from idunno.client.engines import scoring
        from idunno.formats import forms

        if sample is not None and schema is not None:
            raise InvalidArgument("give either a sample or a schema")
        if sample is None:
            return cls(backend, plan, None if schema is None else forms.of_schema(schema))
        partition = partition_of(sample)
        if not len(partition):
            raise InvalidArgument("the sample is empty: give at least one row")
        values, errors = scoring.Scoring(plan, backend).outputs(scoring.inputs_of(plan, partition))
        if len(errors) == len(partition):
            raise InvalidArgument(f"{plan.model} rejects all rows of the sample: {errors[0]}")
        return cls(backend, plan, forms.of_sample(values))

    @cached_property
    def _form(self) -> Form:
        """Raises InvalidArgument if the model cannot score partitions."""
        from idunno.formats import forms

        self._plan.check_may_partition()
        if self._given_form is None and self._plan.adds_contributions:
            raise InvalidArgument("only real outputs show the columns of contributions: give a few rows as sample=")
        return forms.declared(self._plan.signature) if self._given_form is None else self._given_form

    @property
    def execution(self) -> str:
        """Whether a compiled form of the model runs or its library, and why. It is empty for a kind
        of model that is never compiled. A local predictor loads the model to find out."""
        return self._backend.execution(self._plan)

    def __reduce__(self) -> tuple[Any, ...]:
        backend = self._backend
        return Predictor, (backend.cluster if type(backend) is Remote else backend, self._plan, self._form)

    def __repr__(self) -> str:
        return f"<Predictor {self.model}@{self.version}>"

    def __call__(self, data: Any) -> Any:
        import pyarrow as pa

        from idunno.client.engines import scoring

        if isinstance(data, Iterator):  # Spark's mapInPandas and mapInArrow
            return map(self, data)
        partition, plan, form = partition_of(data), self._plan, self._form
        kept = scoring.kept_names(plan, partition.labels)
        blocks: Iterator[tuple[Values, dict[int, str]]]
        if not len(partition) or is_dask_guessing():
            blocks = iter([([None] * len(partition), dict[int, str]())])
        else:
            blocks = self._scoring.blocks(scoring.inputs_of(plan, partition))
        tables = [self._table(values, errors, form, kept) for values, errors in blocks]
        return partition.joined(kept, pa.concat_tables(tables))

    def schema(self, frame: Any = None) -> Any:
        """The schema of the results for a DataFrame of Spark, or a frame of Polars, in that
        library's own type. Without a frame: the Arrow schema of the outputs."""
        from idunno.client.engines import scoring

        library = type(frame).__module__.partition(".")[0]
        if frame is not None and library not in ("pyspark", "polars"):
            raise InvalidArgument(f"only Spark and Polars need a schema: give one of their frames, not {library}'s")
        if library == "polars":
            return self(import_module("polars").DataFrame(schema=frame.collect_schema())).schema
        kept = [] if frame is None else scoring.kept_names(self._plan, frame.columns)
        found = self._table([], {}, self._form, kept).schema
        if frame is None:
            return found
        outputs = import_module("pyspark.sql.pandas.types").from_arrow_schema(found)
        return type(outputs)([*(frame.schema[name] for name in kept), *outputs])

    def _table(self, values: Values, errors: Mapping[int, str], form: Form, kept: Sequence[object]) -> pa.Table:
        """The columns that follow the `kept` ones, named as in a job. Raises ModelFailed."""
        from idunno.formats.table_builder import QUERY, OutputMisfit, TableBuilder

        builder = TableBuilder(
            form=form,
            labels=column_labels(self._plan.signature),
            is_settled=True,
            has_error_column=self._plan.error_column,
            reserved=list(map(str, kept)) or [QUERY],
        )
        try:
            return builder.build(values, errors)
        except OutputMisfit as error:
            raise ModelFailed(f"{error}: give the predictor a schema= or a sample= that covers all outputs") from None


def is_dask_guessing() -> bool:
    """Whether Dask calls with dummy rows to learn the columns. It has no flag for that. A model may
    reject those rows, and Dask's scheduler, which does this too, may have no login."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_name in ("emulate", "_emulate") and frame.f_globals.get("__name__", "").startswith("dask"):
            return True
        frame = frame.f_back
    return False
