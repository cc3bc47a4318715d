# Models that are Python functions: what they get, what becomes of their answers, and of their
# mistakes.
# ruff: noqa: F811
from __future__ import annotations

import base64
import json

import numpy as np
import pytest

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.kinds import find_model
from idunno.runner.batching import synthetic
from tests.support.python_models import Process, serve, write  # noqa: F401
from tests.support.worker import npy, png, zipped


def test_a_module_is_sent_with_what_it_names_and_loads_its_weights(tmp_path, serve):
    code = """
        import numpy as np
        from helper import shifted

        def load(folder):
            return np.load(folder / "weights.npy")

        def predict(model, batch):
            return shifted(batch @ model)
    """
    files = {"dog.py": code, "helper.py": "shifted = lambda x: x + 1", "weights.npy": npy(np.array([1.0, 2, 3]))}
    folder = write(tmp_path / "mine", files | {"train.csv": "1", "requirements.txt": "torch", "dog.toml": ""})
    found = find_model(folder / "dog.py")
    assert [file.name for file in found.local] == ["dog.py", "helper.py", "weights.npy", "model.toml"]
    assert "requirements.txt is not used for a single file" in found.notes[0]
    model = serve(folder / "dog.py")
    assert model.signature.batched is None  # nobody has said that a row has three numbers
    assert model([1, 1, 1]) == [7]
    assert model("a,b,c\n1,0,0\n0,1,0\n", "csv") == [2, 3]
    assert model.signature.batched is True


def test_a_folder_is_sent_without_hidden_files_caches_and_environments(tmp_path):
    names = [".env", ".git/config", "__pycache__/model.pyc", "venv/pyvenv.cfg", "parts/a.bin", "wheels/a.whl"]
    folder = write(tmp_path, dict.fromkeys(names, "x") | {"serve.py": "def load(f): ...\ndef predict(b): ..."})
    (folder / "again").symlink_to(folder)
    assert [file.name for file in find_model(folder).local] == ["serve.py", "parts/a.bin", "wheels/a.whl"]
    write(folder, {"model.onnx": "x"})
    assert find_model(folder).runtime == "onnx"
    (folder / "serve.py").rename(folder / "model.py")
    assert find_model(folder).runtime == "python"


@pytest.mark.parametrize(
    ("annotation", "seen", "given", "answers"),
    [
        ("np.ndarray", "[f'{batch.dtype}{row.shape}' for row in batch]", [[[1, 2], [3, 4]]], ["float64(2, 2)"]),
        ("npt.NDArray[np.int64]", "batch", [2**60 + 1], [[2**60 + 1]]),
        ("list[np.ndarray]", "[type(batch).__name__] * len(batch)", [[1], [2, 3]], ["list", "list"]),
        ("List[List[int]]", "[repr(row) for row in batch]", [1, 2], ["[1, 2]"]),
        ("list[str]", "[text.upper() for text in batch]", ["a", "007"], ["A", "007"]),
        ("list[dict[str, Any]]", "batch", {"a": [1, 2], "b": [3, 4]}, [{"a": [1, 2], "b": [3, 4]}]),
        ("list[Any]", "batch", [1, "a", None, [2]], [1, "a", None, [2]]),
        ("list[bytes]", "[list(one) for one in batch]", ["a", {"b64": "/w=="}], [[97], [255]]),
        ("pd.DataFrame", "batch.a * batch.b", {"a": [1, 2], "b": [3, 4]}, [3, 8]),
    ],
)
def test_the_annotation_says_what_a_batch_is(serve, annotation, seen, given, answers):
    assert serve(f"def predict(batch: {annotation}):\n    return {seen}")(given) == answers


def test_a_table_keeps_texts_numbers_and_missing_values_of_columns_that_nobody_names(serve):
    table = "zip;age;name\n01067;1,5;Ann\n10115;;\n"
    rows = [{"zip": 1067, "age": 1.5, "name": "Ann"}, {"zip": 10115, "age": None, "name": None}]
    for annotation in ("pd.DataFrame", "list[dict]"):
        assert serve(f"def predict(batch: {annotation}):\n    return batch")(table, "csv") == rows


def test_columns_of_model_toml_are_found_by_name_and_may_have_types(serve):
    code = "def predict(batch: pd.DataFrame):\n    return [repr(list(row)) for row in batch.to_numpy(object)]"
    model = serve(code, 'columns = ["age", "sex"]\nbatch = true')
    assert model("id,Sex,age\n1,f,30\n", "csv") == model([30, "f"]) == ["[30, 'f']"]
    assert model([{"sex": "f", "age": 30}, {"sex": "m"}])[1].startswith("error: has no column age")
    typed = serve(code, '[[inputs]]\nname = "age"\n[[inputs]]\nname = "zip"\ntype = "text"')
    assert typed("zip,age\n10115,30\n", "csv") == ["[30.0, '10115']"]


def test_images_come_decoded_and_files_as_they_are(serve):
    model = serve("def predict(batch: list[Image.Image]):\n    return [[one.mode, *one.size] for one in batch]")
    good, bad = model(zipped({"a.png": png(3, 2), "b.png": b"no picture"}), "zip")
    assert (good, bad[:6]) == (["RGB", 3, 2], "error:")
    assert model([base64.b64encode(png(3, 2)).decode()]) == [good]
    sizes = serve("def predict(batch: list[bytes]):\n    return map(len, batch)")
    assert sizes(b"a,b\n1,2\n", "") == [8]
    assert sizes(zipped({"a.txt": b"1", "b.wav": b"22"}), "zip") == [1, 2]


def test_model_toml_says_shapes_images_and_labels_and_is_written_back(serve):
    code = "def predict(batch):\n    return batch.mean(axis=(2, 3)) * [1, 3, 2]"
    model = serve(code, 'type = "float32"\nshape = [3, 8, 8]\nlabels = ["r", "g", "b"]\ntop_k = 1\nimage = "0..1"')
    assert (str(model.signature.outputs[0]), model.signature.batched) == ("output float64[N, 3]", True)
    assert model(png(20, 20, 255), "image") == [[{"label": "g", "score": 3}]]
    again = serve(code, model_toml.write(model.signature)).signature
    assert (again.inputs, again.outputs, again.image) == (
        model.signature.inputs,
        model.signature.outputs,
        model.signature.image,
    )


def test_arrays_by_name(serve):
    code = "def predict(batch: dict[str, np.ndarray]):\n    return {'sum': batch['a'].sum(1) + batch['b'], 'b': batch['b']}"
    model = serve(code, '[[inputs]]\nname = "a"\nshape = [2]\n[[inputs]]\nname = "b"\nshape = []\ntype = "int64"')
    assert model({"a": [1, 2], "b": 3}) == [{"sum": 6, "b": 3}]
    assert [port.name for port in model.signature.outputs] == ["sum", "b"]
    with pytest.raises(ValueError, match=r"below a line \[\[inputs\]\]"):
        serve(code)


@pytest.mark.parametrize("annotation", ["np.ndarray", "list[Any]"])
def test_a_model_whose_rows_change_each_other_gets_them_in_one_call(serve, annotation):
    model = serve(f"def predict(batch: {annotation}):\n    return np.array(batch) - np.mean(batch, axis=0) + batch")
    assert model([[1, 2], [3, 5]], task_rows=1) == [[0, 0.5], [4, 6.5]]


def test_a_bad_row_costs_only_its_own_answer_though_the_model_changes_its_batch(serve):
    code = """
        def predict(batch: list[dict]):
            for row in batch:
                row["n"] += 1
            return [6 / row.pop("n") for row in batch]
    """
    answers = serve(code)([{"n": n} for n in (0, 1, -1, 2)])
    error = "error: the model rejects this row: ZeroDivisionError: division by zero (model.py line 7)"
    assert answers == [6, 3, error, 2]


@pytest.mark.parametrize(
    ("returned", "answer"),
    [
        ("batch.sum(axis=1).squeeze()", 3),
        ("batch[:, 0], batch[:, 1]", {"output_0": 1, "output_1": 2}),
        ("[{'a': row, 'b': np.float32('nan'), 'c': b'1'} for row in batch]", {"a": [1, 2], "b": None, "c": "MQ=="}),
        ("np.array(['yes'] * len(batch))", "yes"),
        ("[type('Boxed', (float,), {})(1.5) for row in batch]", 1.5),
        ("[{'n': type('Boxed', (int,), {})(2**60 + 1)} for row in batch]", {"n": 2**60 + 1}),
        ("[[type('Word', (str,), {'__str__': lambda _: 'no'})('yes')] for row in batch]", ["yes"]),
        ("__import__('collections').deque(range(2) for row in batch)", [0, 1]),
        ("[__import__('collections').UserString('yes') for row in batch]", "yes"),
    ],
)
@pytest.mark.sampled
def test_answers_of_any_usual_form_become_json(serve, returned, answer):
    assert serve(f"async def predict(batch):\n    return {returned}")([[1, 2]] * 3) == [answer] * 3


def test_a_record_that_is_also_a_sequence_keeps_its_fields(serve):
    code = "import collections\nclass Found(collections.UserList):\n    def model_dump(self): return {'n': len(self)}\n"
    assert serve(code + "def predict(batch): return Found([7]) if len(batch) == 1 else batch")([[1]]) == [{"n": 1}]


def test_an_output_that_cannot_be_encoded_blames_no_input(serve):
    model = serve("def predict(batch): return [row[0] or [object()] for row in batch]")
    error = "the model returned a value of type object, which JSON cannot hold: convert it in the model's code"
    assert model([[1], [0]]) == [1, f"error: {error}"]
    with pytest.raises(ValueError, match=f"^{error}$"):
        model([[0], [0]])


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("def predict(batch): return [1] * (len(batch) + 1)", "returned 2 outputs, but got 1 row"),
        ("def predict(batch): pass", "returned None"),
        ("def predict(batch): raise SystemExit(3)", "SystemExit: 3"),
        ("def predict(batch): return [object() for row in batch]", "which JSON cannot hold"),
        ("def predict(batch: str): return batch", "takes batch: str, but a batch"),
        ("import absent\ndef predict(batch): ...", r"'absent' \(model.py line 3\): name its package in requirements"),
        ("def load(folder): open(folder / 'w.npy')", r"No such file or directory: 'w.npy' \(model.py line 3\)"),
    ],
)
def test_a_mistake_in_the_code_is_named(serve, code, error):
    with pytest.raises(ValueError, match=error):
        serve(code)([[1, 2], [3, 4]])


def test_what_is_no_model_is_refused_before_it_is_sent(tmp_path):
    write(tmp_path, {"a.py": "def predict(:", "b.py": "def run(batch): ...", "c.py": "predict = len", "d.onnx": "x"})
    for name, api, error in (("a.py", "", "not valid Python"), ("b.py", "", "no function"), ("d.onnx", "x", "--api")):
        with pytest.raises(InvalidArgument, match=error):
            find_model(tmp_path / name, api)
    assert json.loads(find_model(tmp_path / "b.py", "run").files[-1].content) == {"entry": "b.py", "api": "run"}


def test_a_slow_first_call_is_not_interrupted_and_no_other_begins_after_the_time(serve, monkeypatch):
    monkeypatch.setattr(synthetic, "CHECK_S", 0.02)
    code = """
        import time
        PRICES, CALLS = {}, []
        def predict(batch):
            CALLS.append(1)
            if not PRICES:
                for item in range(10):
                    time.sleep(0.005)
                    PRICES[item] = 10 * item + 5
            return [[PRICES.get(int(row[0]), 0), len(CALLS)] for row in batch]
    """
    model = serve(code, "shape = [1]")
    assert model.signature.batched is None
    assert model([9]) == [[95, 2]]


def test_the_search_for_mistakes_lets_a_model_clean_up(serve):
    code = """
        STATE = {}
        def predict(batch: list[dict]):
            if not STATE:
                try:
                    STATE["factor"] = 2
                    STATE["columns"] = [name for name in ("x",) if batch[0][name]]
                except Exception:
                    STATE.clear()
                    raise
            return [STATE["factor"] * row[STATE["columns"][0]] for row in batch]
    """
    assert serve(code)([{"x": 4}]) == [8]


def test_a_pickle_finds_the_classes_of_a_module_that_ran_as_a_script(serve):
    code = """
        import pickle
        class Doubler:
            def predict(self, batch): return batch.sum(1) * 2
        def load(): return pickle.loads(b"c__main__\\nDoubler\\n)R.")
    """
    assert serve(code)([1, 2]) == [6]


def test_half_a_character_costs_only_its_own_row(serve):
    found = serve("def predict(batch: list[str]): return [text.replace('x', '\\ud800') for text in batch]")(["ä", "x"])
    assert found[0] == "ä"
    assert "surrogate" in found[1]


@pytest.mark.parametrize("names", [(), ("twice", "sum")])
def test_without_a_batch_axis_each_returned_array_is_a_tensor(serve, names):
    code = "def predict(x): return {'twice': x * 2, 'sum': x.sum(keepdims=True)}"
    outputs = "".join(f"[[outputs]]\nname = '{name}'\nbatch_axis = false\n" for name in names)
    model = serve(code, f"type = 'float32'\nshape = [2]\nbatch_axis = false\n{outputs}")
    assert model([[1, 2]]) == [{"twice": [2, 4], "sum": [3]}]
    (found,) = Process(model.child.model()).outputs([[1, 2]], tensors=True)
    assert [(one.name, one.type) for one in found.tensors] == [("twice", "float32"), ("sum", "float32")]
    if names:
        with pytest.raises(ValueError, match="omit batch_axis"):
            serve(code, outputs)
