# The columns of a pipeline, each with the function that computes it from others.
#
# Rule 1: a column is built when an output needs it. So a stage that only prepared the label for
#         training is left out, and its input is not required.
# Rule 2: the folder has no types. An input gets the type that its first stage asks for, unless
#         model.toml declares one. A stage passes the width that it needs on to those before it.
# Rule 3: a missing number is NaN, and a missing string is empty.
from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias, TypeVar

import numpy as np

from idunno.plugins.runtimes.interface import TEXT, InvalidArgument, Parts, RowsRejected, model_toml
from idunno.plugins.runtimes.sparkml.folder import Stage

T = TypeVar("T")
Form: TypeAlias = Literal["numbers", "vectors", "strings", "lists of strings"]
NUMBERS: Final = "numbers"
VECTORS: Final = "vectors"
STRINGS: Final = "strings"
WORDS: Final = "lists of strings"


@dataclass(eq=False, slots=True)
class Column:
    name: str
    form: Form
    compute: Callable[..., Any] | None = None
    """Takes the values of `sources`, and does not modify them. None: it is an input."""
    sources: Sequence[Column] = ()
    width: int = 1
    is_sparse: bool = False
    is_compressed: bool = False
    """Spark holds each of these vectors in its smaller form, sparse or dense."""
    type: str = "float64"
    """Of its numbers in Spark."""
    labels: Sequence[str] = ()
    """What its numbers stand for."""
    is_class: bool = False
    """It is returned as integers."""
    holds_booleans: bool = False
    """Its strings are "false" and "true"."""
    known: set[Any] = field(default_factory=set)
    """Of an input: its categories, if a stage accepts new ones without an error."""


@dataclass(frozen=True, slots=True)
class Slot:
    """An output column of a stage, while it is built."""

    graph: Graph
    index: int
    """Of the stage."""
    position: int
    """Among the stage's outputs."""
    width: int | None
    """What the next stage needs, if it knows."""

    @property
    def stage(self) -> Stage:
        return self.graph.stages[self.index]

    @property
    def input(self) -> str:
        return self.stage.inputs()[self.position]

    def source(self, *forms: Form, width: int | None = None, name: str = "") -> Column:
        """The stage's input. A new input of the model gets the first of `forms`. Raises
        InvalidArgument."""
        column = self.graph.column(name or self.input, self.index, forms[0], width)
        if column.form not in forms:
            raise InvalidArgument(
                f"{self.stage} takes {' or '.join(forms)}, but {column.name} holds {column.form}: check its type and "
                f"shape in {model_toml.NAME}"
            )
        if width is not None and column.form == VECTORS and column.width != width:
            raise InvalidArgument(
                f"{self.stage} takes vectors of {width:,} values, but those of {column.name} have {column.width:,}: "
                f"give the shape of each vector input in {model_toml.NAME}"
            )
        return column

    def made(self, form: Form, compute: Callable[..., Any], *sources: Column, **traits: Any) -> Column:
        return Column(self.stage.outputs()[self.position], form, compute, sources, **traits)

    def reject(self, rows: Any, why: Callable[[int], str]) -> None:
        """`rows`: a mask. Raises RowsRejected."""
        if rows.any():
            does = "skips" if self.stage.params.get("handleInvalid") == "skip" else "refuses"
            ending = f", which Spark's {self.stage} {does}"
            raise RowsRejected({row: why(row) + ending for row in np.flatnonzero(rows).tolist()})


Builder: TypeAlias = Callable[[Slot], Column]


class Graph:
    def __init__(self, stages: Sequence[Stage], builders: Mapping[str, Builder], settings: Parts) -> None:
        self.stages, self._builders, self._integers = stages, builders, settings.integers
        self._declared = {part.name: part for part in settings.inputs}
        self._built: dict[tuple[int, str], Column] = {}
        self._makers: dict[str, list[tuple[int, int]]] = {}
        for index, stage in enumerate(stages):
            for position, name in enumerate(stage.outputs()):
                self._makers.setdefault(name, []).append((index, position))
        self._shared: dict[int, Any] = {}

    def once(self, index: int, make: Callable[[], T]) -> T:
        """What the outputs of a stage share."""
        if index not in self._shared:
            self._shared[index] = make()
        return self._shared[index]  # type: ignore[no-any-return]

    def maker(self, name: str, before: int) -> tuple[int, int] | None:
        """The stage and the position of the column, as the stage `before` sees it."""
        return max((one for one in self._makers.get(name, ()) if one[0] < before), default=None)

    def is_open(self, name: str, before: int) -> bool:
        """Whether it is an input of which nothing says yet that it holds numbers, or vectors."""
        is_declared = name in self._declared and self._declared[name].shape is not None
        is_typed = is_declared or name in self._integers or (-1, name) in self._built
        return not is_typed and self.maker(name, before) is None

    def column(self, name: str, before: int, form: Form = VECTORS, width: int | None = None) -> Column:
        """Raises InvalidArgument."""
        index, position = self.maker(name, before) or (-1, 0)
        if (index, name) not in self._built:
            if index < 0:
                self._built[index, name] = self._input(name, form, width)
            else:
                slot = Slot(self, index, position, width)
                with reading(slot.stage):
                    self._built[index, name] = self._builders[slot.stage.kind](slot)
        return self._built[index, name]

    def _input(self, name: str, form: Form, width: int | None) -> Column:
        part = self._declared.get(name) or self._declared.get("")
        type_, shape = (part.type, part.shape) if part else ("", None)
        if part is not None and shape is None and part.columns:
            shape = (len(part.columns),)
        if type_ == TEXT:
            return Column(name, WORDS if shape or form == WORDS else STRINGS)
        if shape:
            form, width = VECTORS, shape[0] or width
        elif (shape == () and form == VECTORS) or (form == STRINGS and (type_ or name in self._integers)):
            form = NUMBERS
        if form == VECTORS and width is None:
            raise InvalidArgument(
                f"the folder does not say how many values the vectors of {name} have: give that in {model_toml.NAME}, "
                f'below [[inputs]], as in name = "{name}" and shape = [4]'
            )
        type_ = "int64" if name in self._integers else type_ or "float64"
        return Column(name, form, width=width or 1 if form == VECTORS else 1, type=type_)


@contextmanager
def reading(stage: Stage) -> Iterator[None]:
    """Values that do not fit each other are found by msgspec, pyarrow or numpy."""
    try:
        yield
    except InvalidArgument:
        raise
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError) as error:
        raise stage.damaged(str(error).strip("'\"")[:200]) from error


def in_order(outputs: Sequence[Column]) -> list[Column]:
    """All columns that these need, each after its sources."""
    found: dict[Column, None] = {}

    def visit(column: Column) -> None:
        if column not in found:
            for source in column.sources:
                visit(source)
            found[column] = None

    for output in outputs:
        visit(output)
    return list(found)


def shown(name: str, cell: Any) -> str:
    """A cell in the error of its row."""
    if cell != cell or cell == "":
        return f"{name} is missing"
    return f"{name} is {cell[:60]!r}" if isinstance(cell, str) else f"{name} is {cell:.15g}"
