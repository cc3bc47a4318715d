"""Tables as owners write them, checked through the gate against models in this process."""

# ruff: noqa: F811 - `serve` is a fixture
from __future__ import annotations

import os
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from PIL import Image
from sklearn.linear_model import LogisticRegression, Ridge

from idunno.base.errors import InvalidArgument, ModelFailed, TooLarge
from idunno.cli.commands.deploy import deploy
from idunno.client.serving.predictions import encoded
from idunno.features.expect.client.table import read
from idunno.features.expect.client.values import Output, compare
from idunno.models.kinds import find_model
from idunno.scheduler.api.example_check import STEP_BYTES_MAX
from tests.support.python_models import Served, serve, write  # noqa: F401 - a fixture
from tests.unit.features.expect.support import as_csv, check, served_from

pytestmark = pytest.mark.real_time

DIGITS = Path(__file__).parents[4] / "examples" / "digits"
X = pd.DataFrame(np.random.default_rng(0).normal(size=(12, 3)), columns=["a", "b", "c"])
TRUTH = np.array(["no", "yes"] * 6)
CLASSIFIER = LogisticRegression().fit(X, TRUTH)
LABELS, P = CLASSIFIER.predict(X), CLASSIFIER.predict_proba(X)


@pytest.fixture(scope="module")
def classifier(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder := tmp_path_factory.mktemp("classifier"))
        patch.setattr("os.environ", {})
        return served_from(CLASSIFIER, folder)


async def assert_each_is_checked(served, inputs, outputs, save):
    """The table passes, but not if two cells of any output are swapped."""
    told = await check(served, save(inputs.assign(**outputs)))
    for name, cells in outputs.items():
        wrong = list(cells)
        other = next(at for at, cell in enumerate(wrong) if str(cell) != str(wrong[0]))
        wrong[0], wrong[other] = wrong[other], wrong[0]
        with pytest.raises(ModelFailed, match=rf"2 of {len(inputs)} rows .* row 0 "):
            await check(served, save(inputs.assign(**outputs | {name: wrong})))
    return told


WRITERS = {
    "index.csv": lambda table, path: table.to_csv(path),
    "german.csv": lambda table, path: table.to_csv(path, sep=";", decimal=",", encoding="utf-8-sig", index=False),
    "unicode.txt": lambda table, path: table.to_csv(path, sep="\t", encoding="utf-16", lineterminator="\r\n"),
    "title.csv": lambda table, path: path.write_text(f"Test rows\n\n{table.to_csv(index=False)},,,,,\n"),
    "rows.csv.gz": lambda table, path: table.to_csv(path),
    "rows.parquet": lambda table, path: table.set_axis(list("abcdefghijkl")).to_parquet(path),
    "rows.jsonl": lambda table, path: table.to_json(path, orient="records", lines=True),
    "columns.json": lambda table, path: table.to_json(path),
    "rows.xlsx": lambda table, path: table.to_excel(path),
}


@pytest.mark.parametrize("name", WRITERS)
@pytest.mark.sampled
async def test_formats(classifier, tmp_path, name):
    def save(table):
        WRITERS[name](table, tmp_path / name)
        return tmp_path / name

    outputs = {"prediction": LABELS, "probability": P[:, 1]}
    assert "ignored id" in await assert_each_is_checked(classifier, X.assign(id=range(12)), outputs, save)


@pytest.mark.parametrize(
    "outputs",
    [
        *({name: LABELS} for name in ("expected", "label", "output", "y_pred", "Predicted Class", "churn")),
        *({name: P[:, 1]} for name in ("prediction", "proba", "score", "p_yes", "prob_1", "churn_probability")),
        {"label": LABELS, "confidence": P.max(axis=1)},
        {"label": LABELS, "probability_no": P[:, 0], "probability_yes": P[:, 1]},
        {"probability_yes": P[:, 1], "score": P[:, 1]},
        {"proba_stay": P[:, 0], "proba_leave": P[:, 1]},
        {"yes": P[:, 1], "no": P[:, 0]},
        {"probabilities": list(P)},
        {"probability": P[:, 1].astype("float32").round(3)},
        {"output": [{"label": str(label), "probabilities": p} for label, p in zip(LABELS, P.tolist(), strict=True)]},
    ],
    ids=",".join,
)
@pytest.mark.sampled
async def test_names_of_outputs(classifier, tmp_path, outputs):
    await assert_each_is_checked(classifier, X, outputs, lambda table: table)
    await check(classifier, as_csv(X.assign(**outputs), tmp_path))


@pytest.mark.parametrize("name", ["prediction", "prediction_label"])
async def test_the_true_label_is_ignored_beside_a_prediction(classifier, name):
    assert "ignored label" in await check(classifier, X.assign(label=TRUTH, **{name: LABELS}))
    with pytest.raises(ModelFailed):
        await check(classifier, X.assign(label=LABELS, **{name: TRUTH}))


@pytest.mark.parametrize(
    "table",
    [
        X,
        X.assign(id=range(12)),
        X.assign(prediction=None),
        X.assign(prediction=LABELS).head(0),
        X.assign(prediction=LABELS).drop(columns="b"),
        X.assign(probability=P[:, 0]),
        pd.DataFrame({"prediction": LABELS}),
        X.to_numpy(),
        [],
    ],
)
async def test_a_table_that_proves_nothing_is_refused(classifier, table):
    with pytest.raises((InvalidArgument, ModelFailed)):
        await check(classifier, table)


@pytest.mark.parametrize("names", [["a", "b", "c"], [0, 1, 2]])
@pytest.mark.parametrize("output", ["prediction", "churn"])
@pytest.mark.sampled
async def test_a_model_without_column_names(serve, tmp_path, names, output):
    served = served_from(LogisticRegression().fit(X.to_numpy(), TRUTH), tmp_path)
    for save in (lambda table: table, lambda table: as_csv(table, tmp_path)):
        await assert_each_is_checked(served, X.set_axis(names, axis=1), {output: LABELS}, save)
    await check(served, X.reset_index(names="customer_id").assign(prediction=LABELS))
    await check(served, X.reset_index().assign(**{output: LABELS}))
    await check(served, [{"input": X.iloc[0].tolist(), output: str(LABELS[0])}])


@pytest.mark.parametrize(
    "names", [("output_0", "output_1"), ("pred_0", "pred_1"), ("width", "height"), ("pred_w", "pred_h")]
)
@pytest.mark.sampled
async def test_several_targets(serve, tmp_path, names):
    model = Ridge().fit(X, X[["a", "b"]])
    outputs = dict(zip(names, model.predict(X).T, strict=True))
    await assert_each_is_checked(served_from(model, tmp_path), X, outputs, lambda table: table)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "body", "inputs", "outputs"),
    [
        ("np.ndarray", "batch.sum(axis=1)", {"id": [7, 8], "a": [1, 2], "b": [3, 4]}, {"prediction": [4, 6]}),
        ("np.ndarray", "batch / 4", {"a": [1, 3]}, {"label": [0, 1], "proba_0": [0.75, 0.25], "proba_1": [0.25, 0.75]}),
        ("pd.DataFrame", "batch.sum(axis=1)", {"id": [7, 8], "a": [1, 2], "b": [3, 4]}, {"total": [4, 6]}),
        ("pd.DataFrame", "batch.assign(twice=2 * batch.a)", {"id": [7, 8], "a": [1, 2]}, {"twice": [2, 4]}),
        ("pd.DataFrame", "batch.score + batch.win_prob", {"score": [1, 2], "win_prob": [0, 1]}, {"expected": [1, 3]}),
        ("pd.DataFrame", "batch.zip + '!'", {"zip": ["01067", "W1"]}, {"output": ["01067!", "W1!"]}),
        (
            "list[dict]",
            "[{'label': r['a'], 'n': -r['a']} for r in batch]",
            {"a": [1, 2]},
            {"label": [1, 2], "n": [-1, -2]},
        ),
        (
            "list[str]",
            "[t.upper() for t in batch]",
            {"id": [1, 2], "sms": ['a, "b"\nc', "na"]},
            {"output": ['A, "B"\nC', "NA"]},
        ),
        ("list[str]", "[t.split() for t in batch]", {"text": ["a b", "c"]}, {"expected": [["a", "b"], ["c"]]}),
        ("list", "[sum(one) for one in batch]", {"a": [1, 2], "b": [3, 4]}, {"expected": [4, 6]}),
        ("list", "[sum(one) for one in batch]", {"input": [[1, 2], [4]]}, {"expected": [3, 4]}),
    ],
)
async def test_python_models(serve, tmp_path, annotation, body, inputs, outputs):
    served = serve(f"import pandas as pd\ndef predict(batch: {annotation}): return {body}")
    for save in (lambda table: table, lambda table: as_csv(table, tmp_path), lambda table: table.to_dict("records")):
        await assert_each_is_checked(served, pd.DataFrame(inputs), outputs, save)


@pytest.mark.parametrize(
    ("body", "row"),
    [
        ("batch", {"a": 1, "b": 2}),
        ("[0.75 for row in batch]", {"a": 1, "prediction": 1}),
        ("batch", {"a": 1, "prediction": 2}),
        ("[row.get('label') for row in batch]", {"a": 1, "label": 2}),
        ("[None for row in batch]", {"a": 1, "prediction": None}),
        ("[{'b': 1} for row in batch]", {"a": 1, "output": {}}),
        ("['yes' for row in batch]", {"a": 1, "probability": 0.75, "prediction": "yes"}),
        ("[{'b': 1} for row in batch]", {"a": 1, "expected_b": 1, "expected_c": 2}),
        ("[{'b': 1, 'c': 2} for row in batch]", {"a": 1, "b": 5, "expected_c": 2}),
    ],
)
@pytest.mark.sampled
async def test_a_model_cannot_pass_without_giving_the_outputs(serve, body, row):
    with pytest.raises((InvalidArgument, ModelFailed)):
        await check(serve(f"def predict(batch: list[dict]): return {body}"), [row])


@pytest.mark.slow
async def test_images_are_found_beside_the_table_and_may_exceed_a_step(serve, tmp_path):
    folder = write(
        tmp_path / "rows", {"right.csv": "image,label\nlarge.bmp,7\n", "wrong.csv": "image,label\nlarge.bmp,1\n"}
    )
    served = serve(DIGITS / "digits.onnx")
    with pytest.raises(InvalidArgument, match="path"):
        await check(served, folder / "right.csv")
    with Image.open(DIGITS / "seven.png") as image:
        image.convert("RGB").resize((640, 640), Image.Resampling.NEAREST).save(folder / "large.bmp")
    await check(served, folder / "right.csv")
    with pytest.raises(ModelFailed, match=r"large\.bmp"):
        await check(served, folder / "wrong.csv")
    with pytest.raises(TooLarge):
        await check(served, folder / "right.csv", request_bytes_max=STEP_BYTES_MAX)


async def test_the_signature_passes_a_node_that_does_not_know_its_fields(classifier):
    assert "with probability_no" in await check(
        classifier, X.assign(p_no=P[:, 0]), signature=replace(classifier.signature, labels=())
    )


async def test_every_request_of_a_long_table_is_compared(classifier, monkeypatch):
    monkeypatch.setattr("idunno.features.expect.client.check.REQUEST_ROWS", 5)
    with pytest.raises(ModelFailed, match=r"1 of 12 rows .* row 11 "):
        await check(classifier, X.assign(prediction=[*LABELS[:-1], "maybe"]))


@pytest.mark.parametrize(
    ("expected", "served", "differing"),
    [
        ([1.234567, 1.234567, 1e-9], [1.2346, 1.235, 5e-7], [1]),
        ([0.12, 0.5, 0.5], [0.1249, 0.504, 0.51], [2]),
        ([152, 75], [151.6, 75.6], [1]),
        ([0, 1], [0.2, 0.9], [0, 1]),
        (["0.25", "0.25"], [0.25, 0.35], [1]),
        ([pd.Timestamp(2024, 1, 5), "2024-01-05", "2024-01-06"], ["2024-01-05T00:00:00.000"] * 3, [2]),
        ([0.5], [0.53], [0]),
        ([1_000_000], [1_000_001], [0]),
        ([1, None, float("nan"), 1.5], ["1", 0.0, None, None], [0, 1, 3]),
        ([[1.5, 2.5], [1.5, 2.5]], [[1.5, 2.5, 3.5], [[1.5, 2.5]]], [0]),
        ([[1e7, 0.123456]], [[1e7, 0.2]], [0]),
    ],
)
def test_tolerance(expected, served, differing):
    assert sorted(compare("x", expected, Output("x", served), is_text=False).differences) == differing


def test_the_table_and_its_images_are_not_among_the_files_of_their_folder(tmp_path):
    files = {"model.py": "def predict(batch): ...", "rows.csv": "image,label\na.png,7\n", "a.png": "a", "b.png": "b"}
    (write(tmp_path, files) / "link.csv").symlink_to("rows.csv")
    table = read(tmp_path / "link.csv", encoded)
    assert {file.name for file in table.withheld_from(find_model(tmp_path)).local} == {"model.py", "b.png"}
    with pytest.raises(InvalidArgument, match="example"):
        table.withheld_from(find_model(write(tmp_path, {"model.toml": 'example = "rows.csv"'})))


def test_a_pipe_is_refused_without_waiting_for_it(tmp_path):
    os.mkfifo(tmp_path / "rows.csv")
    with pytest.raises(InvalidArgument, match="is a pipe"):
        read(tmp_path / "rows.csv", encoded)


def fixed(serve, outputs):
    """A model that gives these outputs, for the rows of `numbered`."""
    return serve(f"def predict(batch: list[dict]): return [{outputs!r}[int(row['n'])] for row in batch]")


def numbered(columns):
    return pd.DataFrame(columns).reset_index(names="n")


def ranking(**scores):
    return [{"label": label, "score": score} for label, score in scores.items()]


RIGHT_AND_WRONG = {
    "an outlier": ({"prediction": [1e9, 1.125, 2.125]}, [1e9, 1.125, 2.125], [1e9, 9.0, 17.0]),
    "an outlier among whole numbers": ({"prediction": [90, 0, 1]}, [90.0, 0.0, 1.0], [90.0, 0.4, 0.6]),
    "a mask in a vector": ({"output": [[-1e9] + [0.125] * 40]}, [[-1e9] + [0.125] * 40], [[-1e9] + [7.0] * 40]),
    "tiny probabilities": ({"probability": [1e-8, 3e-8]}, [1e-8, 3e-8], [8e-8, 24e-8]),
    "positions out of order": (
        {"proba_1": [0.75], "proba_0": [0.25]},
        [{"probabilities": [0.25, 0.75]}],
        [{"probabilities": [0.75, 0.25]}],
    ),
    "swapped classes": ({"probability": [0.75, 0.875]}, [[0.25, 0.75], [0.125, 0.875]], [[0.75, 0.25], [0.875, 0.125]]),
    "classes that look like positions": (
        {"label": [1]},
        [{"p": {"1": 0.75, "0": 0.25}}],
        [{"p": {"1": 0.25, "0": 0.75}}],
    ),
    "names that differ in a sign": ({"A": [0.75], "A-": [0.25]}, [{"A": 0.75, "A-": 0.25}], [{"A": 0.25, "A-": 0.25}]),
    "a class rounded to zero": (
        {"p_0": [0.0], "p_1": [0.2512], "p_2": [0.7488]},
        [[0.00002, 0.25119, 0.74879]],
        [[0.002, 0.25119, 0.74879]],
    ),
    "a rounded list": ({"output": [[0.0, 0.25, 0.7488]]}, [[0.00002, 0.25, 0.74879]], [[0.0, 0.254, 0.7488]]),
    "a second prediction": (
        {"prediction": [2.5], "predicted_upper": [3.5]},
        [{"prediction": 2.5, "upper": 3.5}],
        [2.5],
    ),
    "a score that is lost": ({"label": ["a"], "confidence": [0.75]}, [{"label": "a", "confidence": 0.75}], ["a"]),
    "the best of a ranking": (
        {"label": ["cat"], "score": [0.75]},
        [ranking(cat=0.75, dog=0.25)],
        [ranking(cat=0.625, dog=0.375)],
    ),
    "a prediction of a ranking": (
        {"prediction": ["cat"]},
        [ranking(cat=0.75, dog=0.25)],
        [ranking(dog=0.75, cat=0.25)],
    ),
    "names for one probability": ({"proba_no": [0.75], "proba_yes": [0.25]}, [0.25], [0.75]),
    "classes of one probability": ({"prediction": [0, 1], "proba": [0.25, 0.75]}, [0.25, 0.75], [0.75, 0.25]),
}


@pytest.mark.parametrize("case", RIGHT_AND_WRONG)
@pytest.mark.sampled
async def test_the_right_model_passes(serve, tmp_path, case):
    columns, right, _ = RIGHT_AND_WRONG[case]
    assert "ignored no column" in await check(fixed(serve, right), as_csv(numbered(columns), tmp_path))


@pytest.mark.parametrize("case", RIGHT_AND_WRONG)
@pytest.mark.sampled
async def test_the_wrong_model_is_refused(serve, tmp_path, case):
    columns, _, wrong = RIGHT_AND_WRONG[case]
    with pytest.raises((InvalidArgument, ModelFailed)):
        await check(fixed(serve, wrong), as_csv(numbered(columns), tmp_path))


async def test_no_input_is_left_out_to_make_the_outputs_fit(serve):
    served = serve("def predict(batch: list[dict]): return [row['net'] + row.get('tax', 0) for row in batch]")
    with pytest.raises(ModelFailed, match="12 instead of 10"):
        await check(served, [{"net": 10, "tax": 2, "prediction": 10}])


def test_a_second_table_is_not_ignored():
    result = CliRunner().invoke(deploy, ["m", "example:echo", "--expect", "a.csv", "--expect", "b.csv"])
    assert result.exit_code == 2
    assert "one table" in result.output
