"""A printed model.py serves its project when it is pasted, and is the recipe of the guide."""

# ruff: noqa: F811
import base64
import pickle
import re
from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.cli.common.running import report_failure
from idunno.models.kinds.usage import files_below
from idunno.planner.projects.drafts import draft_advice
from tests.support.python_models import serve, write  # noqa: F401

GUIDE = Path(__file__).parents[4] / "docs/integrations/scripts.md"
FACTOR = pickle.dumps({"factor": 3})
MODEL_FN = (
    "import json, pathlib, pickle\ndef model_fn(at): return pickle.loads(pathlib.Path(at, 'w.pkl').read_bytes())\n"
)
INIT = """
import json, os, pathlib, pickle
FOLDER, model = pathlib.Path(os.environ["AZUREML_MODEL_DIR"]), {}
def init(): model.update(pickle.loads((FOLDER / "model/w.pkl").read_bytes()))
"""
# Stand-ins for what the drafts use of these libraries.
COG = """
    import base64, pathlib
    from types import SimpleNamespace as Input
    class BasePredictor: pass
    class Path:
        def validate(url):
            pathlib.Path("given").write_bytes(base64.b64decode(url.partition(",")[2]))
            return Input(convert=lambda: pathlib.Path("given"))
"""
LITSERVE = "class LitAPI:\n    def batch(self, inputs): return inputs"
RECIPES = {
    "SageMaker": {
        "w.pkl": FACTOR,
        "code/inference.py": MODEL_FN
        + "def input_fn(body, kind): return json.loads(body)['x']\n"
        + "def predict_fn(data, model): return data * model['factor']\n"
        + "def output_fn(output, accept): return json.dumps({'y': output}), accept",
    },
    "Azure ML": {
        "model/w.pkl": FACTOR,
        "score.py": INIT + "def run(raw): return {'y': json.loads(raw)['x'] * model['factor']}",
    },
    "Cog": {
        "cog.py": COG,
        "predict.py": """
            from cog import BasePredictor, Input
            class Predictor(BasePredictor):
                def setup(self): self.key = "y"
                def predict(self, x: int, factor: int = Input(default=3)): return {self.key: x * factor}
        """,
    },
    "LitServe": {
        "litserve.py": LITSERVE,
        "server.py": """
            import litserve as ls
            class API(ls.LitAPI):
                def setup(self, device): self.factor = 3
                def decode_request(self, request): return request["x"]
                def predict(self, x): return x * self.factor
                def encode_response(self, output): return {"y": output}
        """,
    },
}


def advice_for(folder):
    return draft_advice(folder, files_below(folder))


def pasted(folder):
    sentence, _, code = advice_for(folder).partition("\n\n")
    Path(re.search(r"save this as (.*?\.py)", sentence)[1]).write_text(code)
    return folder


@pytest.mark.parametrize("server", RECIPES)
def test_the_guide_has_the_printed_recipe_and_it_serves(serve, tmp_path, server):
    code = re.search(rf"## {server}\n.*?```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    folder = write(tmp_path / "project", RECIPES[server])
    assert advice_for(folder).partition("\n\n")[2].split() == code.split()
    good, bad = serve(write(folder, {"model.py": code}))([{"x": 2}, {}])
    assert good == {"y": 6}
    assert bad.startswith("error")


VARIANTS = {
    "default handlers, and a model.py of its own": (
        {
            "code/model.py": "class Net:\n    def predict(self, rows): return rows.sum(axis=1)",
            "code/train-it.py": "from model import Net\ndef model_fn(at, context): return Net()",
        },
        [1, 2],
        [3],
    ),
    "CSV": (
        {
            "it's/w.pkl": FACTOR,
            "inference.py": f"\ufeff{MODEL_FN}def transform_fn(model, body, kind, accept):\r\n"
            "    return {'text/csv': body * model['factor']}[kind], accept",
        },
        "1",
        "111",
    ),
    "a schema and headers": (
        {
            "out/model/w.pkl": FACTOR,
            "score.py": INIT + "input_schema = lambda run: run\n@input_schema\ndef run(x, request_headers): return x",
        },
        {"x": 2},
        2,
    ),
    "files, and an async generator": (
        {
            "cog.py": COG,
            "run.py": "import cog\nclass P(cog.BasePredictor):\n"
            "    async def run(self, image: cog.Path) -> list[cog.Path]: yield image",
        },
        {"image": "data:image/png;base64,YWJj"},
        [base64.b64encode(b"abc").decode()],
    ),
    "batches, a context and a request class": (
        {
            "litserve.py": LITSERVE,
            "main.py": """
                from litserve import LitAPI
                from types import SimpleNamespace as Query
                class API(LitAPI):
                    def setup(self, device): pass
                    def decode_request(self, request: Query, context): return context.setdefault("x", request.x)
                    async def predict(self, xs, context): return [x * one["x"] for x, one in zip(xs, context)]
                if __name__ == "__main__": API(max_batch_size=16)
            """,
        },
        {"x": 3},
        9,
    ),
}


@pytest.mark.parametrize("variant", VARIANTS)
def test_a_draft_fits_its_script(serve, tmp_path, variant):
    files, row, output = VARIANTS[variant]
    assert serve(pasted(write(tmp_path / "project", files)))([row, row]) == [output, output]


@pytest.mark.parametrize("form", ["array", "frame", "dicts", "texts"])
@pytest.mark.sampled
def test_two_pickles_are_chained_whatever_their_names(serve, tmp_path, form):
    import pandas as pd
    from sklearn import feature_extraction, naive_bayes, pipeline, preprocessing

    dicts = [{"a": n, "b": 100 - n} for n in range(4)]
    step, rows = {
        "array": (preprocessing.StandardScaler(), [[n, 100 - n] for n in range(4)]),
        "frame": (preprocessing.StandardScaler(), dicts),
        "dicts": (feature_extraction.DictVectorizer(), dicts),
        "texts": (feature_extraction.text.TfidfVectorizer(), ["good", "good day", "bad", "bad luck"]),
    }[form]
    made = step.fit_transform(pd.DataFrame(rows)[["b", "a"]] if form == "frame" else rows)
    model = naive_bayes.GaussianNB().fit(made.toarray() if hasattr(made, "toarray") else made, [0, 0, 1, 1])
    folder = write(tmp_path / "project", {"model.pkl": pickle.dumps(model), "scaler.pkl": pickle.dumps(step)})
    assert serve(pasted(folder))(rows) == [0, 0, 1, 1]
    if form == "array":
        assert " ".join((folder / "model.py").read_text().split()) in " ".join(GUIDE.read_text().split())
    (folder / "model.py").unlink()
    (folder / "model.pkl").rename(folder / "z.bin")
    assert serve(pasted(folder))(rows) == [0, 0, 1, 1]
    assert not advice_for(write(folder, {"z.bin": pickle.dumps(pipeline.make_pipeline(step, model))}))


def test_other_code_gets_no_draft(tmp_path):
    files = {
        "game.py": "def init(): pass\ndef run(): pass",
        "train.py": "def model_fn(features, labels, mode): pass",
        "inference.py": "def model_fn(:\0",
        "a.pkl": b"\x1f\x8bdamaged",
        "b.pkl": FACTOR,
    }
    assert not advice_for(write(tmp_path, files))


def test_the_command_prints_a_draft_as_it_is(tmp_path, capsys):
    advice = advice_for(write(tmp_path, RECIPES["SageMaker"]))
    report_failure(InvalidArgument(advice), [], "")
    assert advice in capsys.readouterr().err
