"""Models written for Python 3.14, which evaluates an annotation only when it is asked for."""

# ruff: noqa: F811
from tests.support.python_models import serve, write  # noqa: F401

FOR_THE_TYPE_CHECKER = """
from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from pathlib import Path
    from collections.abc import Sequence
    import pandas as pd
    from sklearn.pipeline import Pipeline
"""


def model(tmp_path, code):
    return write(tmp_path / "given", {"model.py": FOR_THE_TYPE_CHECKER + code})


def test_a_name_that_is_not_imported_still_gives_the_form_of_the_batch(serve, tmp_path):
    code = """
def load(folder: Path) -> Pipeline: return 10
def predict(model: Pipeline, batch: pd.DataFrame) -> Sequence[int]: return (batch.a * model).tolist()
"""
    assert serve(model(tmp_path, code))([{"a": 1}, {"a": 2}]) == [10, 20]


def test_parameters_keep_their_types_beside_such_a_name(serve, tmp_path):
    code = "def predict(batch: list[str], *, top: int | None = None, names: Sequence[str] = ()) -> Later: return batch"
    parameters = serve(model(tmp_path, code)).signature.parameters
    assert [(one.name, one.type, one.nullable) for one in parameters] == [
        ("top", "int", True),
        ("names", "list[str]", False),
    ]


def test_an_annotation_may_fail_in_other_ways(serve, tmp_path):
    code = "import numpy\ndef predict(batch: list[str]) -> numpy.string_: return [text.upper() for text in batch]"
    assert serve(model(tmp_path, code))(["a"]) == ["A"]


def test_rows_are_validated_beside_such_a_name(serve, tmp_path):
    code = """
import pydantic
def predict(batch: list[Row]) -> Pipeline: return [row.a + 1 for row in batch]
class Row(pydantic.BaseModel):
    a: int
"""
    assert serve(model(tmp_path, code))([{"a": "1"}]) == [2]


def test_a_type_statement_stands_for_its_value(serve, tmp_path):
    code = """
type Texts = list[str]
type Count = int
def predict(batch: Texts, *, times: Count = 2): return [text * times for text in batch]
"""
    served = serve(model(tmp_path, code))
    assert served(["a"]) == ["aa"]
    assert served.signature.parameters[0].type == "int"


def test_a_type_statement_may_name_the_class_of_the_rows(serve, tmp_path):
    code = """
import pydantic
class Row(pydantic.BaseModel):
    a: int
type Rows = list[Row]
def predict(batch: Rows): return [row.a + 1 for row in batch]
"""
    assert serve(model(tmp_path, code))([{"a": "1"}]) == [2]


def test_numpys_aliases_give_arrays(serve, tmp_path):
    code = """
import numpy as np, numpy.typing as npt
def predict(batch: npt.NDArray[np.float32]): return [str(batch.dtype)] * len(batch)
"""
    assert serve(model(tmp_path, code))([[1, 2]]) == ["float32"]
