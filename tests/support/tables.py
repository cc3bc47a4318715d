# What a model gets from a file: the reader and the arrays together.
from __future__ import annotations

from pathlib import Path
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.models.signature import Signature, TensorSpec


def port(
    shape: tuple[int | None, ...], kind: str = "float32", name: str = "x", columns: tuple[str, ...] = ()
) -> TensorSpec:
    return TensorSpec(name, kind, shape, batch_axis=0, columns=columns)


def signature(*ports: TensorSpec) -> Signature:
    return Signature("onnx", ports, ())


FOUR = signature(port((None, 4)))
NAMES = ("sepal_length", "sepal_width", "petal_length", "petal_width")
NAMED = signature(port((None, 4), columns=NAMES))
TEXT = signature(port((None,), "text", "sentence_in"))
ONE = signature(port((None, 1)))
WHOLE = signature(port((None, 2), "int64"))
TITANIC = signature(
    *(port((None, 1), name=name) for name in ("age", "fare")),
    *(port((None, 1), "text", name) for name in ("sex", "embarked", "pclass")),
)
TOKENS = signature(port((None, None), "int64", "input_ids"), port((None, None), "int64", "attention_mask"))


def given(path: Path, content: bytes, model: Signature, kind: str = "csv", *, step: int = 3) -> tuple[list[Any], str]:
    """(what the model gets for each query, or the error of that row; the note).

    Raises InvalidArgument if the file is refused. The queries are read in parts of `step`.
    """
    path.write_bytes(content)
    source = open_source(str(path), kind, rules="2:test", signature=model)
    try:
        rows: list[Any] = []
        count = source.count()
        for first in range(0, count, step):
            chunk = source.read(first, min(first + step, count), Budget())
            numbers = [at if isinstance(name, str) else name for at, name in enumerate(chunk.ids, first)]
            assert numbers == list(range(first, min(first + step, count)))  # members of archives have names
            part: list[Any] = [None] * len(chunk.ids)
            groups, bad = feeds(chunk, model)
            for place, error in bad.items():
                part[place] = error.error
            for group in groups:
                for at, place in enumerate(group.indices):
                    inputs = {**group.shared, **{name: array[at] for name, array in group.rows.items()}}
                    cells = [_plain(inputs[one.name]) for one in model.inputs]
                    part[place] = cells[0] if len(cells) == 1 else cells
            rows += part
        return rows, getattr(source, "note", "")
    finally:
        source.close()


def _plain(value: Any) -> Any:
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, list):
        return [_plain(one) for one in value]
    if isinstance(value, float):
        return None if value != value else round(value, 5)
    return value


def outcome(path: Path, content: bytes, model: Signature, kind: str = "csv") -> Any:
    """The rows, or the text of the refusal."""
    try:
        return given(path, content, model, kind)[0]
    except InvalidArgument as error:
        return str(error)
