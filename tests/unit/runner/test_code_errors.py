# A typing mistake in `predict` fails the set-up, so that the version that serves goes on.
# ruff: noqa: F811
import pytest

from idunno.base.errors import InvalidArgument
from tests.support.python_models import HEAD, serve, write  # noqa: F401


@pytest.mark.parametrize(
    ("annotation", "code", "toml", "said"),
    [
        ("np.ndarray", "return batc", "", "'batc' is not defined.*model.py line 3"),
        ("list[str]", "return [text.uper() for text in batch]", "", "no attribute 'uper'"),
        ("np.ndarray", "return np.summ(batch, 1)", "", "no attribute 'summ'"),
        ("np.ndarray", "return batch.sum(axes=1)", "", "unexpected keyword argument"),
        ("np.ndarray", "batch.sum(1)", "", "returned None"),
        ("np.ndarray", "return batch @ np.ones(4)", "shape = [3]", "mismatch"),
        ("np.ndarray", "raise ValueError('not yet')", "", "not yet"),
        ("list[dict]", "import no_such_module", "", "name its package in requirements.txt"),
        ("list[dict]", "import numpy._later", "", r"numpy [\d.]+ is installed"),
        ("np.ndarray", "raise ExceptionGroup('tasks', [ValueError('no weights')])", "", "ValueError: no weights"),
        ("list[dict]", "raise ModuleNotFoundError('x') from RuntimeError('no nms')", "", "with RuntimeError: no nms"),
        ("list[dict]", "return [row.gett('age') for row in batch]", "", "no attribute 'gett'"),
        ("list[bytes]", "return [open('weights').read() for _ in [1]]", "", "FileNotFoundError"),
        ("list[Image]", "return [picture.widht for picture in batch]", "", "no attribute 'widht'"),
    ],
)
@pytest.mark.sampled
def test_what_no_row_could_cause_fails_the_set_up(serve, annotation, code, toml, said):
    with pytest.raises(ValueError, match=f"its code has a bug: .*{said}"):
        serve(f"def predict(batch: {annotation}): {code}", toml)


@pytest.mark.parametrize(
    ("annotation", "code", "query"),
    [
        ("np.ndarray", "if batch[0, 0] == 77: found = [1]\n    return found", [77]),
        ("np.ndarray", "return batch @ np.ones(3)", [1, 0, 0]),
        ("np.ndarray", "if type(batch) is not np.ndarray or batch.min() != 77: raise ValueError\n    return [1]", [77]),
        ("np.ndarray", "try: return [{154: 1}[(batch * 2).item()]]\n    except Exception: raise ValueError", [77]),
        ("list[str]", "import re; return [int(re.match('a(.)', text).group(1)) for text in batch]", ["a1"]),
        ("list[str]", "import json; return [json.loads(text).get('a') for text in batch]", ['{"a": 1}']),
        ("list[str]", "return [getattr(np, text)(0) for text in batch]", ["cos"]),
        ("list[dict]", "return [row['a'] for row in batch]", {"a": 1}),
        ("pd.DataFrame", "return batch.age", {"age": 1}),
        ("pd.DataFrame", "return [row.age * row.fare for row in batch.itertuples()]", {"age": 1, "fare": 1}),
        ("list[dict]", "import types; return [types.SimpleNamespace(**row).age for row in batch]", {"age": 1}),
    ],
)
@pytest.mark.sampled
def test_a_model_may_dislike_synthetic_rows(serve, annotation, code, query):
    assert serve(f"def predict(batch: {annotation}):\n    {code}")(query) == [1]


def test_an_example_finds_what_synthetic_rows_cannot(serve, tmp_path):
    def deploy(code, rows="age,fare\n1,2\n"):
        files = {"dog.py": f"{HEAD}def predict(batch: list[dict]): {code}", "dog.toml": 'example = "rows.csv"'}
        return serve(write(tmp_path / "given", files | ({"rows.csv": rows} if rows else {})) / "dog.py")

    with pytest.raises(InvalidArgument, match=r"names the example rows.csv, which is not in"):
        deploy("return batch", "")
    with pytest.raises(ValueError, match=r"fails its example rows.csv: .*KeyError: 'agee'"):
        deploy("return [row['agee'] for row in batch]")
    # It also has the last word: this one would be refused for what it does with an empty row.
    assert deploy("return [row['age'] if row else nothing for row in batch]")({"age": 3}) == [3]


def test_a_model_of_categories_counts_as_tried_by_its_example(serve, tmp_path):
    code = "def predict(batch: list[str]): return [{'north': 1}[one] for one in batch]"
    assert serve(code).signature.batching.is_untried
    files = {"model.py": code, "model.toml": 'example = "one.json"', "one.json": '["north"]'}
    assert "its example" in serve(write(tmp_path / "given", files)).signature.why


@pytest.mark.parametrize("expression", ["one.upper()", "re.sub('a', '', one)", "' '.join(['a', one])", "one + '!'"])
def test_unannotated_code_for_strings_is_told_the_annotation(serve, expression):
    with pytest.raises(ValueError, match=r"`lines: list\[str\]`"):  # noqa: PT012 - at deploy, or with the first row
        model = serve(f"import re\ndef predict(lines): return [{expression} for one in lines]")
        model([[1]])


@pytest.mark.parametrize(("annotation", "method"), [("", "summ"), (": np.ndarray", "upper")])
def test_other_bugs_get_no_such_hint(serve, annotation, method):
    with pytest.raises(ValueError, match=method) as raised:
        serve(f"def predict(batch{annotation}): return [one.{method}() for one in batch]")
    assert "list[str]" not in str(raised.value)


@pytest.mark.parametrize(
    ("annotation", "toml"),
    [("list[dict]", ""), ("DataFrame", ""), ("DataFrame", 'columns = ["city", "income"]\ntype = "text"')],
)
def test_an_error_that_quotes_a_value_names_its_column(serve, annotation, toml):
    if annotation == "DataFrame":
        pytest.importorskip("pandas")
    cells = "batch['income']" if annotation == "DataFrame" else "[row['income'] for row in batch]"
    model = serve(f"def predict(batch: {annotation}): return [float(one) for one in {cells}]", f"batch = true\n{toml}")
    rows = [("Oslo", "1"), ("Oslo", "about 608.12"), ("?", "?")]
    good, named, ambiguous = model([{"city": city, "income": income} for city, income in rows])
    assert good == 1
    assert "column income: ValueError" in named
    assert "column" not in ambiguous


def around_a_refusal(handler):
    return f"""
        import socket, sqlite3, urllib.error
        def predict(batch: list[str]):
            if batch == ["real"]: return [1]
            try: raise OSError(1, "Operation not permitted")
            except OSError as error: {handler}
    """


@pytest.mark.parametrize(
    "handler",
    [
        "raise",
        "raise RuntimeError('no program') from error",
        "raise urllib.error.URLError(error)",
        "raise socket.gaierror(-3, 'Temporary failure in name resolution')",
        "sqlite3.connect('no/such/folder.db')",
    ],
)
def test_a_model_that_the_sandbox_stops_at_every_synthetic_row_is_refused(serve, handler):
    with pytest.raises(ValueError, match=r"the sandbox stops it: .*network and no processes.*`example`"):
        serve(around_a_refusal(handler))


@pytest.mark.parametrize("handler", ["return [{}[text] for text in batch]", "raise PermissionError('unknown user')"])
def test_a_refusal_that_the_model_handles_is_not_its_failure(serve, handler):
    assert serve(around_a_refusal(handler))(["real"]) == [1]


@pytest.mark.parametrize(
    ("call", "hint"),
    [
        (
            "subprocess.run(['/usr/bin/ffmpeg', '-i', '-'])",
            "starts the program ffmpeg, but .*`idunno docs hub-recipes`",
        ),
        ("subprocess.run('git status', shell=True)", r"starts the program git, but .*no processes \(if"),
    ],
)
def test_a_refused_program_is_named(serve, monkeypatch, call, hint):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr("subprocess.Popen._execute_child", refuse)
    with pytest.raises(ValueError, match=hint):
        serve(f"import subprocess\ndef predict(batch: list[str]): {call}")
