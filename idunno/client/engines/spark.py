# A predictor as a column function of Spark.
from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.base.installing.python import pip_command
from idunno.client.engines.predictor import Predictor


def column_function(predictor: Predictor) -> Callable[..., Any]:
    """Raises InvalidArgument."""
    from idunno.client.engines.scoring import model_columns

    plan = predictor._plan
    if plan.chosen.keeps_columns:
        raise InvalidArgument("a UDF adds a column and keeps all others: omit keep and keep_all")
    if plan.per_partition:
        raise InvalidArgument("Spark gives a UDF its rows in arbitrary batches: use a predictor in applyInPandas")
    try:
        functions, types = import_module("pyspark.sql.functions"), import_module("pyspark.sql.pandas.types")
    except ImportError as error:
        raise InvalidArgument(
            f"a Spark UDF needs pyspark and pandas ({error}): run `{pip_command('pyspark[sql]')}`"
        ) from None
    schema = types.from_arrow_schema(predictor.schema())
    is_plain = len(schema) == 1

    def predict(names, *columns):  # type: ignore[no-untyped-def]  # Spark would interpret annotations
        import pyarrow as pa

        parts: list[tuple[str, Any]] = []
        for field, one in zip(names.type, columns, strict=True):
            is_struct = pa.types.is_struct(one.type)
            parts += (
                zip((part.name for part in one.type), one.flatten(), strict=True) if is_struct else [(field.name, one)]
            )
        found = predictor(pa.record_batch([one for _, one in parts], [name for name, _ in parts]))
        return found.column(0) if is_plain else found.to_struct_array()

    def predict_in_pandas(names, *columns):  # type: ignore[no-untyped-def]
        import pandas

        parts = [one if one.ndim == 2 else one.rename(name) for name, one in zip(names, columns, strict=True)]
        found = predictor(pandas.concat(parts, axis=1))
        return found.iloc[:, 0] if is_plain else found

    # In pandas, one null turns the integers of its batch into floats. Arrow UDFs need Spark 4.1.
    returned = schema[0].dataType if is_plain else schema
    has_arrow = hasattr(functions, "arrow_udf")
    udf = functions.arrow_udf(predict, returned) if has_arrow else functions.pandas_udf(predict_in_pandas, returned)

    def column(*inputs: Any) -> Any:
        if not (inputs := inputs or tuple(f"`{name.replace('`', '``')}`" for name in model_columns(plan))):
            raise InvalidArgument(f"{plan.model} names no columns: give the UDF its input columns, in their order")
        # A UDF gets its columns without their names. A null struct carries these, and no data.
        return udf(functions.when(functions.lit(False), functions.struct(*inputs)), *inputs)

    return column
