# Which files go with a module, and which model files a folder's model ignores.
from __future__ import annotations

import gzip
import json
import pickle
from contextlib import nullcontext

import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.features.training.runner.find_model import written_model
from idunno.models.examples import example_or_path
from idunno.models.kinds import find_model, usage
from tests.support.python_models import write

PICKLE = pickle.dumps({"mean": 1.5})
XGBOOST = '{"learner":{},"version":[3,0,1]}'
MLMODEL = "flavors:\n  python_function:\n    loader_module: mlflow.sklearn\n    model_path: model.pkl\n"


def module(body, top=""):
    return f"{top}\ndef load(folder):\n    {body}\ndef predict(model, batch): ...\n"


def deployed_alone(tmp_path, body, top=""):
    """Whether data/ is uploaded, and whether a note names it."""
    files = {"dog.py": module(body, top), "data/a.csv": "1", "other/data/b.csv": "2", "config.py": "WHERE = 'data'"}
    found = find_model(write(tmp_path, files) / "dog.py")
    return "data/a.csv" in [file.name for file in found.files], any("data/" in note for note in found.notes)


@pytest.mark.parametrize(
    ("body", "top"),
    [
        ("folder / 'data' / name", ""),
        ("open('data/a.csv')", ""),
        ("open(f'data/{name}.csv')", ""),
        ("Unknown(f'{folder}/data')", ""),
        ("Unknown('./data')", ""),
        ("Unknown('data/a.csv')", ""),
        ("open(os.path.dirname(os.path.abspath(__file__)) + '/data/' + name)", ""),
        ("open('%s/%s' % (DIR, name))", "DIR = 'data'"),
        ("open('{}/a.csv'.format(DIR))", "DIR: str = 'data'"),
        ("open('/'.join([DIR, name]))", "DIR, KEY = 'data', 'id'"),
        ("os.path.join(folder, DIR, name)", "NAME = 'data'\nDIR = NAME"),
        ("os.listdir('data')", ""),
        ("folder.glob('data/*.csv')", ""),
        ("glob.glob('data/*')", ""),
        ("folder.joinpath('data')", ""),
        ("Path('data')", ""),
        ("Path(__file__).with_name('data')", ""),
        ("Path(__file__).resolve().parent / 'data'", ""),
        ("Path(__file__).parents[0] / 'data'", ""),
        ("folder /= 'data'", ""),
        ("AutoModel.from_pretrained('data')", ""),
        ("spacy.load('data')", ""),
        ("SentenceTransformer('data')", ""),
        ("pipeline('ner', model='data')", ""),
        ("pipeline('ner', 'data')", ""),
        ("Unknown(MODEL_DIR)", "MODEL_DIR = 'data'"),
        ("Unknown(root='data')", ""),
        ("tf.train.latest_checkpoint('data')", ""),
        ("[folder / one for at, one in enumerate(['data'])]", ""),
        ("Unknown(cache_dir='data')", ""),
        ("nltk.data.path.append('data')", ""),
        ("folder / os.environ.get('DIR', 'data')", ""),
        ("folder / config.WHERE", "import config"),
        ("folder / DIR", "from config import WHERE as DIR"),
        ("folder / SETTINGS['dir']", "SETTINGS = {'dir': 'data'}"),
        ("folder / Settings.dir", "class Settings: dir = 'data'"),
        ("[folder / one for one in ('data', 'more')]", ""),
        ("[folder / one for one, size in SIZES.items()]", "SIZES = {'data': 1}"),
        ("table('data')", "def table(name): return os.listdir(name)"),
        ("table()", "def table(name='data'): return os.listdir(name)"),
        ("beside('data', 'a.csv')", "def beside(*parts): return os.path.join(HERE, *parts)"),
        ("Own('data')", "class Own:\n def __init__(self, at): self.at = at\n def all(self): os.walk(self.at)"),
    ],
)
@pytest.mark.sampled
def test_a_folder_that_is_used_as_a_path_is_uploaded(tmp_path, body, top):
    assert deployed_alone(tmp_path, body, top) == (True, False)


@pytest.mark.parametrize(
    ("body", "top", "is_doubtful"),
    [
        ("row.get('data')", "", False),
        ("row['data'] / 2", "", False),
        ("return {'data': Image.open(row['data'])}", "", False),
        ("'data/a.csv'", "", False),
        ("pass", "import data", False),
        ("pass", "if __name__ == '__main__': open('data/a.csv')", False),
        ("open(row[KEY])", "KEY = 'data'", True),
        ("open('/data/a.csv')", "", True),
        ("Path('/srv') / 'data'", "", True),
        ("Path(os.getenv('ROOT', '/srv')) / 'data'", "", True),
        ("os.path.join(os.environ['HOME'], 'data')", "", True),
        ("Path(__file__).parent.parent / 'data'", "", True),
        ("urlopen(f'{url}/data')", "", True),
        ("pd.read_sql_table('data', connect(profile='data'))", "", True),
        ("{key: cell / total for key, cell in zip(['data', 'id'], row)}", "", True),
        ("round(SETTINGS[key] / 2)", "SETTINGS = {'kind': 'data', 'size': 4}", True),
        ("Path.home() / 'data'", "", True),
        ("folder / 'other' / 'data'", "", True),
        ("send(f'{url}/data', 'data/plain')", "", True),
        ("', '.join(['data', 'id'])", "", True),
        ("pd.json_normalize(rows, record_path='data')", "", True),
        ("Unknown('data')", "", True),
        ("folder / SETTINGS['dir']", "SETTINGS = {'dir': 'other', 'key': 'data'}", True),
        ("name = 'data'", "def table(name): return open(name)", True),
    ],
)
def test_a_word_uploads_no_folder(tmp_path, body, top, is_doubtful):
    assert deployed_alone(tmp_path, body, top) == (False, is_doubtful)


@pytest.mark.parametrize("top", ["import lib.steps", "from lib import steps", "importlib.import_module('lib')"])
def test_an_imported_package_is_uploaded(tmp_path, top):
    name = "lib/steps.py" if "steps" in top else "lib/__init__.py"
    found = find_model(write(tmp_path, {"dog.py": module("pass", top), name: ""}) / "dog.py")
    assert [file.name for file in found.local] == ["dog.py", name]


@pytest.mark.parametrize(
    ("more", "is_sent"),
    [
        ("pass", False),
        ("row['data']", False),
        ("pd.read_csv(folder / 'data' / 'customers.csv')", True),
        ("print('customers.csv')", True),
        ("pd.read_csv(f'data/{name}.csv')", True),
        ("open(folder / 'data' / name)", True),
        ("os.listdir('data')", True),
        ("[one.read_text() for one in (folder / 'data').iterdir()]", True),
        ("len(list((folder / 'data').glob('*.csv')))", True),
        ("Unknown(folder / 'data')", True),
        ("open('data/settings.json')", True),
    ],
)
def test_one_file_of_a_folder_does_not_publish_its_tables(tmp_path, more, is_sent):
    files = dict.fromkeys(("data/net.onnx", "data/net.onnx.data", "data/customers.csv"), "1")
    files["data/settings.json"] = '{"table": "customers.csv"}'
    files["dog.py"] = module(f"Session(folder / 'data' / 'net.onnx'); {more}")
    found = find_model(write(tmp_path, files) / "dog.py")
    assert files.keys() - {file.name for file in found.files} == (set() if is_sent else {"data/customers.csv"})
    assert any("data/customers.csv" in note for note in found.notes) != is_sent


def test_long_chains_and_cycles_of_variables_end(tmp_path):
    top = "\n".join(f"a{n} = a{(n + 1) % 400} + a{n}" for n in range(400))
    assert deployed_alone(tmp_path, "open(a0), Path('data')", top) == (True, False)


def ignored(tmp_path, files):
    warnings = [note for note in find_model(write(tmp_path, files)).notes if "--expect" in note]
    words = " ".join(warnings).replace(",", ":").split()
    return {name for name in files if f"{name}:" in words} - {"model.py"}


@pytest.mark.parametrize(
    "files",
    [
        {"model.pkl": PICKLE, "train.py": "joblib.load('scaler.pkl')"},
        {"model.json": XGBOOST},
        {"model.txt": "tree\nversion=v4\n"},
        {"model.cbm": "CBM1"},
        {"model.h5": "x"},
        {"model.onnx": example_or_path("example:iris").read_bytes()},
        {"saved_model.pb": "x"},
        {"1/saved_model.pb": "x", "2/saved_model.pb": "x"},
        {"MLmodel": MLMODEL, "model.pkl": PICKLE, "artifacts/a.pkl": PICKLE},
        {"run/MLmodel": MLMODEL, "run/model.pkl": PICKLE},
        {"model-settings.json": '{"implementation": "mlserver_sklearn.SKLearnModel"}', "model.joblib": PICKLE},
        {"MAR-INF/MANIFEST.json": json.dumps({"model": {"handler": "h", "serializedFile": "a.pt"}}), "a.pt": "x"},
        {"bento.yaml": "bentoml_version: 1.4.1", "src/a.pkl": PICKLE},
        {"model.py": module("joblib.load(folder / 'a.pkl'), find(f'{a}.{b}', '.', '[a-z]*')"), "a.pkl": PICKLE},
    ],
    ids=lambda files: next(iter(files)),
)
def test_a_bare_model_is_refused_beside_a_scaler_and_other_kinds_name_it(tmp_path, files):
    assert ignored(tmp_path, files) == set()
    if find_model(tmp_path).runtime in ("python", "mlflow", "mlserver", "torchserve", "bentoml"):
        assert ignored(tmp_path, {"scaler.pkl": PICKLE}) == {"scaler.pkl"}
    else:
        with pytest.raises(InvalidArgument, match=r"scaler\.pkl"):
            ignored(tmp_path, {"scaler.pkl": PICKLE})


@pytest.mark.parametrize(
    "module", ["sklearn.preprocessing._label", "sklearn.feature_extraction.text", "keras.src.legacy.preprocessing.text"]
)
def test_a_step_is_known_by_its_content_also_after_a_training(tmp_path, module):
    folder = write(tmp_path / "work", {"model.pkl": PICKLE, "parts/a.gz": gzip.compress(pickle.dumps(module))})
    for refused in (lambda: idunno.load(folder), lambda: written_model("model", folder, tmp_path / "given")):
        with pytest.raises(InvalidArgument, match=r"a\.gz"):
            refused()
    assert find_model(folder / "model.pkl").runtime == "sklearn"
    write(folder, {"parts/a.gz": gzip.compress(pickle.dumps([module, "sklearn.svm"]))})  # another whole model
    assert find_model(folder).runtime == written_model("model", folder, tmp_path / "given").runtime == "sklearn"


def test_ignored_files_are_found_by_content_and_in_subfolders(tmp_path):
    others = {"dv.bin": PICKLE, "a_dictionary_with_a_long_name.gz": gzip.compress(PICKLE), "old/b.json": XGBOOST}
    others |= {"old/model.pkl": PICKLE, "old/damaged.joblib": b"\x1f\x8b\x08\0"}
    assert ignored(tmp_path, {"model.pkl": PICKLE, "rows.csv": "x,y", "a.json": "{}", **others}) == set(others)


@pytest.mark.parametrize(
    ("body", "more"),
    [
        ("[joblib.load(folder / 'parts' / f'fold_{n}.pkl') for n in range(3)]", {}),
        ("[joblib.load(path) for path in (folder / 'parts').iterdir()]", {}),
        ("[joblib.load(path) for path in folder.rglob('fold*')]", {}),
        ("pickle.loads((folder / 'parts/fold_1').with_suffix('.pkl').read_bytes())", {}),
        ("os.chdir('parts'); joblib.load('fold_1.pkl')", {}),
        ("from lib import io; io.fetch(folder)", {"lib/io.py": "def fetch(at): open(at / 'parts/fold_1.pkl')"}),
        ("joblib.load(json.load(open('c.json'))['file'])", {"c.json": '{"file": "parts/fold_1.pkl"}'}),
    ],
)
def test_a_file_that_code_loads_gets_no_warning(tmp_path, body, more):
    files = {"model.py": module(body), "parts/fold_1.pkl": PICKLE, "unused.pkl": PICKLE}
    assert ignored(tmp_path, files | more) == {"unused.pkl"}


def test_a_file_that_a_pickled_step_loads_gets_no_warning(tmp_path):
    files = {"model.pkl": pickle.dumps(["steps", "b.pkl"]), "steps.py": "joblib.load('a.pkl')"}
    assert ignored(tmp_path, files | dict.fromkeys(["a.pkl", "b.pkl", "c.pkl"], PICKLE)) == {"c.pkl"}


SCALER, LINEAR = "sklearn.preprocessing._data", "sklearn.linear_model._ridge"


@pytest.mark.parametrize(
    ("served", "name", "holds", "is_refused"),
    [
        ([LINEAR], "preprocessor.pkl", ["sklearn.impute._iterative", LINEAR, SCALER], True),
        ([LINEAR], "preprocessed_data.pkl", ["pandas.core.frame"], False),
        ([LINEAR], "data/X_train_normalized.pkl", ["numpy"], False),
        ([LINEAR], "normalization.pkl", ["numpy"], True),
        ([LINEAR], "baseline.pkl", [SCALER, "sklearn.kernel_ridge"], False),
        ([LINEAR], "gp.pkl", [SCALER, "sklearn.gaussian_process._gpr"], False),
        ([SCALER, LINEAR], "scaler.pkl", [SCALER], False),
        ([SCALER, LINEAR], "scaler_y.pkl", [SCALER], True),
        ([SCALER, LINEAR], "yscaler.pkl", [SCALER], True),
        ([SCALER, LINEAR], "scaler_X.pkl", [SCALER], False),
        ([LINEAR], "perfect_scores.pkl", ["builtins"], False),
        ([LINEAR], "rfe_model.pkl", ["sklearn.feature_selection._rfe", LINEAR], False),
        ([SCALER, LINEAR], "price_scaler.pkl", [SCALER], True),
        ([SCALER, "Normalizer", LINEAR], "scaler.pkl", [SCALER, "StandardScaler"], True),
        ([LINEAR], "logreg_with_scaler.pkl", [SCALER, LINEAR], False),
        ([LINEAR], "selector.pkl", ["sklearn.feature_selection._from_model", LINEAR], True),
        (["sklearn.impute._base", LINEAR], "scaler.pkl", [SCALER], True),
    ],
)
def test_only_a_step_that_the_model_lacks_refuses_its_folder(tmp_path, served, name, holds, is_refused):
    write(tmp_path, {"model.pkl": pickle.dumps(served), name: pickle.dumps(holds)})
    with pytest.raises(InvalidArgument, match=name) if is_refused else nullcontext():
        find_model(tmp_path)


def test_a_pickle_is_scanned_once_until_it_changes(tmp_path, monkeypatch):
    path, scans = write(tmp_path, {"a.pkl": pickle.dumps([SCALER])}) / "a.pkl", []
    monkeypatch.setattr(usage, "pieces", lambda path: scans.append(path) or [path.read_bytes()])
    assert (usage.is_step(path), usage.is_step(path), len(scans)) == (True, True, 1)
    path.write_bytes(pickle.dumps([SCALER, LINEAR]))
    assert not usage.is_step(path)
