"""What a project's code shows that it needs, and the one command that supplies it all."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.finding import find_local_files
from idunno.client.deploy.hint import Hint
from idunno.client.deploy.request import DeployRequest
from idunno.features.refusals import client as refusals
from idunno.models.findings import Finding, Gain, Kind, Refusal, Remedy
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.links import links_setting
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.kinds.launch import Launch
from idunno.planner.advice.attempts import plan_attempt
from idunno.planner.needs.code import Code
from idunno.planner.needs.downloads import downloads_of
from idunno.planner.needs.outside_paths import outside_paths
from idunno.planner.projects.folder import Folder
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.spec import RecordedFlags
from idunno.scheduler.api.applications import ModelSettings, StoredModel
from tests.containers.engine import write_files
from tests.unit.planner.projects.finding import PREDICT, _in_a_project  # noqa: F401
from tests.unit.planner.projects.writing import FASTAPI, FLASK, GRADIO, IMAGE, OWN, write

LOADS = "from transformers import pipeline\ndef load(*_): return pipeline('ner', model='org/ner')\n"
STORES = "import chromadb\ndb = chromadb.PersistentClient(path='./index')\ndef put(x): db.get_collection('a').add(x)\n"
READS = "import pytesseract\ndef read(x): return pytesseract.image_to_string(x, lang='eng+chi_sim')\n"
INSERTS = "import sqlite3, os\ndef put(): sqlite3.connect({}).execute('INSERT INTO t VALUES (1)')"
APP = {"requirements.txt": "flask\ntorch"}
DEPLOY = "idunno deploy rag ."


def code_of(source, others=()):
    return Code.in_folder(
        Folder(write_files(Path(), {"app.py": source, **dict.fromkeys(others, "")})), (), {"SIZE": "tiny"}
    )


@pytest.mark.parametrize(
    ("imports", "source", "repeated"),
    [
        ("import whisper", "whisper.load_model(os.getenv('M', 'tiny'), device=d)", ["whisper.load_model('tiny')"]),
        ("import nltk", "for n in ['a', 'b']: nltk.download(n)", ["nltk.download('a')", "nltk.download('b')"]),
        ("from transformers import pipeline as p", "p('ner', token='secret')", ["p('ner')"]),
        ("from x import A", "def f(n): A.from_pretrained(n)\nf('o/m')", ["A.from_pretrained('o/m')"]),
        ("from torchvision import models as m", "w = m.W.DEFAULT\nm.vgg(weights=w)", ["m.vgg(weights=m.W.DEFAULT)"]),
        ("import easyocr", "if __name__ == '__main__': easyocr.Reader(['en'])", ["easyocr.Reader(['en'])"]),
        ("from x import A", "A.from_pretrained('o/m', revision=input())", [""]),
        ("from x import A", "A.from_pretrained(input())", [""]),
        ("import requests", "requests.get('https://example.com/m.onnx?key=secret')", [""]),
        ("import requests", "requests.get('https://example.com/rates')", []),
        ("from torchvision import models", "models.vgg(pretrained=False)", []),
        ("from x import A", "A.from_pretrained('saved'); A.from_pretrained('./absent')", []),
        ("from x import A", "A.from_pretrained('o/m', local_files_only=True)", []),
        ("import clip", "clip.load(os.getenv('SIZE', 'large'))", ["clip.load('tiny')"]),
        ("import clip", "class S(BaseSettings): size: str = 'large'\nclip.load(S().size)", ["clip.load('tiny')"]),
        ("import clip", "p.add_argument('--my-size', default='a')\nclip.load(args.my_size)", ["clip.load('a')"]),
        ("import clip", "def load(n): clip.load(n)\nload(st.selectbox('Which', ['a']))", ["clip.load('a')"]),
        ("import clip", "def f(x, n): clip.load(n)\nb.click(f, ['text', gr.Radio(['a'])])", ["clip.load('a')"]),
        ("import clip", "def f(n): clip.load(n)\ngr.Interface(f, 'text')", [""]),
        ("import clip", "type X = int\ndef f[T](d: T): return f'{d['k']}', clip.load('a')", ["clip.load('a')"]),
        ("import nltk", "nltk.corpus.stopwords.words()", ["nltk.download('stopwords')"]),
        ("from torchvision import models", "models.vgg(True)", ["models.vgg(True)"]),
        ("import gdown", "gdown.download(id='secret')", [""]),
        ("from sklearn import pipeline", "pipeline('ner')", []),
    ],
)
def test_downloads_are_found_and_can_be_repeated(imports, source, repeated):
    downloads = downloads_of(code_of(f"{imports}\n{source}", ["saved/config.json"]))
    assert [one.code for one in downloads] == [line and f"{imports}\n{line}" for line in repeated]
    assert "secret" not in str(downloads)


@pytest.mark.parametrize(
    ("source", "paths"),
    [
        (STORES, []),
        (STORES.replace("./index", "/data/index"), ["/data/index"]),
        (INSERTS.format("os.path.join(os.path.dirname(__file__), 'data', 'a.db')"), []),
        (INSERTS.format("os.getenv('DB', '/data/a.db')"), ["/data/a.db"]),
        (INSERTS.format("'/data/a.db' if os.path.isdir('/data') else 'a.db'"), []),
        (INSERTS.format("'/tmp/a.db'"), []),
        ("import sqlalchemy\nsqlalchemy.create_engine('sqlite:////data/a.db')", ["/data/a.db"]),
        ("import sqlalchemy\nsqlalchemy.create_engine('sqlite:///a.db')", []),
        ("open('/data/notes.json', 'a')", ["/data/notes.json"]),
        ("open('/etc/hostname')", []),
    ],
)
def test_the_absolute_paths_that_an_app_writes_to_are_found(source, paths):
    assert list(outside_paths(code_of(source), {})) == paths


def commands_in(text):
    return [line.strip() for line in text.splitlines() if line.startswith("  idunno ")]


def printed(files, **options):
    write_files(Path(), files)
    try:
        plan = dry_run(DeployRequest("rag", ".", project=ProjectOptions(**options)), ".")
    except InvalidArgument as error:
        return commands_in(str(error))
    return commands_in("\n".join([*plan.warnings, plan.hint]))


@pytest.mark.parametrize("server", [FLASK, GRADIO])
def test_one_message_has_all_and_its_command_lacks_nothing(server):
    files = APP | {"app.py": server + LOADS + STORES + READS, ".env": "A=1"}
    assert printed(files) == [f"{DEPLOY} --env-file .env --container --fetch"]
    assert printed({}, container=True, fetch=True, env_file=Path(".env")) == []


@pytest.mark.parametrize(
    ("files", "flags"),
    [
        ({"app.py": FLASK + LOADS}, ["--fetch"]),
        (
            {"app.py": f"{FLASK}{LOADS}import os, groq\ngroq.Groq(api_key=os.getenv('GROQ_API_KEY'))"},
            ["--fetch --network 443"],
        ),
        ({"app.py": f"{FLASK}{LOADS}import requests\ndef get(url): requests.get(url)"}, ["--fetch"]),
        (
            {"app.py": f"{FLASK}{LOADS}import openai\nopenai.OpenAI()"},
            ["--fetch --network 443"],
        ),
        ({"app.py": f"{FLASK}{LOADS}import ollama\nollama.chat()"}, ["--fetch --network 11434"]),
        (
            {"app.py": f"{FLASK}{LOADS}huggingface_hub.InferenceClient()"},
            ["--env HF_HUB_OFFLINE=0 --fetch --network 443"],
        ),
        ({"app.py": f"{FLASK}import spacy\nspacy.load('en_core_web_sm')"}, ["--container"]),
        ({"app.py": FLASK + LOADS.replace("org/ner", "org/opus-mt-en-de")}, ["--container --fetch"]),
        (
            {
                "menu.py": "import streamlit as st\nst.navigation([st.Page('a.py')])",
                "a.py": "import streamlit as st, b\nst.title()",
                "b.py": LOADS,
            },
            ["--container --fetch"],
        ),
        ({"app.py": f"{FLASK}{STORES}shutil.rmtree('index')"}, []),
        ({"app.py": FLASK + STORES, "index/style.css": ""}, []),
        ({"app.py": FLASK + INSERTS.format("'a,b.db'")}, []),
        ({"app.py": f"{FLASK}def see(body): model(body.image_url)"}, ["--network 443"]),
        ({"app.py": f"{FLASK}def see(row): found.append(row.image_url)"}, []),
        ({"model.py": LOADS + PREDICT}, ["--fetch"]),
        ({"app.py": FLASK, "train.py": LOADS + READS}, []),
        ({"a.py": FLASK + LOADS, "b.py": FLASK + READS}, ["--web a:app --fetch", "--web b:app --container"]),
        ({"app.py": f"import model\n{FLASK}", "model.py": LOADS + PREDICT}, ["--web app:app --fetch"]),
        ({"app.py": FLASK + LOADS, "get.py": LOADS, "Dockerfile": f"{IMAGE}RUN python get.py"}, ["--container"]),
        (
            {"app.py": FASTAPI + READS, "Dockerfile": f"FROM python:{OWN}\nCOPY . ."},
            ["--container --command 'uvicorn app:app --port $PORT'"],
        ),
        (
            {
                "app.py": FLASK + READS,
                "Dockerfile": IMAGE,
                "compose.yaml": "services: {a: {build: ., environment: [MODE=fast, API_KEY=abc]}}",
            },
            ["--container"],
        ),
    ],
)
@pytest.mark.sampled
def test_each_printed_command_is_whole(files, flags):
    assert printed(files | {"requirements.txt": "flask\ntorch"}) == [f"{DEPLOY} {one}" for one in flags]


def test_the_deployer_can_decline():
    assert printed(APP | {"app.py": FLASK + LOADS + READS}, container=False, fetch=False) == []


def test_what_the_worker_has_refused_joins_the_command():
    request = DeployRequest("rag", str(write_files(Path(), APP | {"app.py": FLASK + LOADS})))
    hint, error = (
        Hint(request),
        Refusal.offering("no release fits", [ProjectOptions(model="rag", path=".", relax=True).offer()]),
    )
    hint.read(find_local_files(".", request))
    hint.observed += [Finding(Kind.REFUSED_CALL, "", "", Remedy(ports=(5432,)))]
    hint.add_to(error)
    assert commands_in(str(error)) == [f"{DEPLOY} --relax --fetch --network 5432"]


def test_an_image_gets_what_the_code_and_the_readme_name():
    speech = LOADS.replace("'ner'", "'automatic-speech-recognition'")
    readme = "pip install gradio jiwer==3.0\npip install -r gone.txt\npip install the rest"
    words = set(write({"app.py": GRADIO + speech + READS, "README.md": readme}).text.replace(";", " ").split())
    assert {"ffmpeg", "tesseract-ocr-chi-sim", "jiwer==3.0", "torch"} <= words
    assert not {"gone.txt", "rest"} & words


@pytest.mark.parametrize(
    ("name", "text", "model"),
    [
        ("c.yaml", "model: {name: a}\napp: {name: b}", "a"),
        ("c.json", '{"model": {"name": "a"}}', "a"),
        ("c.toml", "model.name = 'a'", "a"),
        ("c.ini", "[model]\nname = a", "a"),
        ("c.yaml", "&x [*x, *x]", "a model for clip.load"),
        ("c.yaml", "{", "a model for clip.load"),
    ],
)
def test_a_configuration_file_may_name_the_model(name, text, model):
    write_files(Path(), {name: text})
    code = code_of(f"import clip\nc = read('{name}')\nclip.load(c['model'].get('name'))", ["labels.pkl"])
    assert [one.what for one in downloads_of(code)] == [model]


@pytest.mark.parametrize(
    ("files", "line"),
    [
        ({"app.py": f"{FLASK}import spacy\nspacy.load('de_core_news_sm')"}, "spacy download de_core_news_sm"),
        ({"app.py": f"{FLASK}from langchain.vectorstores import FAISS\nFAISS.from_texts()"}, "faiss-cpu"),
        ({"app.py": f"{FASTAPI}@app.websocket('/')\ndef talk(): ..."}, "websockets"),
        ({"ui.py": "import gradio\nclass UI:\n def go(s): s.launch()", "run.py": "import ui\nui.UI().go()"}, "run.py"),
    ],
)
def test_an_image_gets_what_no_import_shows(files, line):
    assert line in write(files).text


def test_an_absolute_volume_needs_a_container():
    files = APP | {"app.py": FLASK + INSERTS.format("'/data/a.db'")}
    assert printed(files) == [f"{DEPLOY} --container"]


def test_a_dockerfiles_volume_needs_only_its_container():
    files = APP | {"app.py": FLASK, "Dockerfile": f"{IMAGE}VOLUME /data"}
    assert printed(files) == [f"{DEPLOY} --container"]


@pytest.mark.parametrize("container", [None, True])
def test_what_an_app_writes_needs_no_option(container):
    write_files(Path(), APP | {"app.py": FLASK + STORES + INSERTS.format("'data/a.db'")})
    plan = dry_run(DeployRequest("rag", ".", project=ProjectOptions(container=container)), ".")
    assert not [line for line in plan.warnings if line.startswith("app.py")]
    assert not plan.hint


@pytest.mark.parametrize(("workers", "settings"), [(1, ["idunno config rag --volume /data"]), (2, [])])
def test_a_platforms_disk_joins_the_command_of_one_process(workers, settings):
    render = "services: [{type: web, startCommand: 'gunicorn app:app', disk: {name: rows, mountPath: /data}}]"
    write_files(Path(), APP | {"app.py": FLASK, "render.yaml": render})
    plan = dry_run(DeployRequest("rag", ".", counts=WorkerCounts(workers)), ".")
    assert commands_in(plan.hint) == [*settings, f"{DEPLOY} --container"]


def test_streamlit_is_warned_of_its_missing_secrets():
    write_files(Path(), {"app.py": "import streamlit as st\nst.write(st.secrets['A'])"})
    assert "secrets.toml" in dry_run(DeployRequest("rag", ".", project=ProjectOptions(container=True)), ".").warnings[0]


@pytest.mark.parametrize(
    ("files", "remedy", "flags"),
    [
        ({"Dockerfile": IMAGE}, Remedy(container=Gain.OWN_IMAGE), ["--container"]),
        ({"Dockerfile": IMAGE}, Remedy(), []),
        ({}, Remedy(container=Gain.OWN_IMAGE), []),
        ({}, Remedy(ports=(443, 5432)), ["--network 443 --network 5432"]),
    ],
)
def test_a_failure_leads_to_the_command_that_ends_it(files, remedy, flags):
    request = DeployRequest("rag", str(write_files(Path(), APP | files | {"app.py": FLASK})))
    hint, error = Hint(request), ModelFailed("it failed")
    hint.observed += [Finding(Kind.REFUSED_CALL if remedy.ports else Kind.FAILED_LOAD, "", "", remedy)]
    hint.read(find_local_files(".", request))
    hint.add_to(error)
    assert commands_in(str(error)) == [f"{DEPLOY} {one}" for one in flags]


async def test_a_running_app_gets_one_command_for_all_refusals(monkeypatch):
    spec = SimpleNamespace(launch=Launch(app="app:app"), flags=RecordedFlags())
    stored = StoredModel(ModelSettings("rag", 1, workers=2, batch_size=8), "ada", [], [])
    monkeypatch.setattr(refusals, "serving_version", AsyncMock(return_value=stored))
    monkeypatch.setattr(refusals, "stored_spec", AsyncMock(return_value=spec))
    warnings = [
        Finding(Kind.REFUSED_PROGRAM, "", "", Remedy(container=Gain.PROGRAMS)),
        Finding(Kind.REFUSED_CALL, "", "", Remedy(fetch=True)),
        Finding(Kind.REFUSED_CALL, "", "", Remedy(ports=(443, 5432))),
    ]
    lines = await refusals.command_advice(None, "rag", warnings, ModelConfig(network=(443,)), is_app=True)
    assert lines[1:] == [f"  {DEPLOY} --web app:app --container --fetch --network 5432"]


def test_a_refused_download_needs_no_container_although_there_is_a_dockerfile():
    request = DeployRequest("rag", str(write_files(Path(), APP | {"app.py": FLASK, "Dockerfile": IMAGE})))
    hint, error = Hint(request), ModelFailed("it failed: OSError: no hub")
    hint.observed += [Finding(Kind.REFUSED_CALL, "", "", Remedy(fetch=True))]
    hint.read(find_local_files(".", request))
    hint.add_to(error)
    assert commands_in(str(error)) == [f"{DEPLOY} --fetch"]


@pytest.mark.parametrize("step", ["", "RUN apt-get install -y tesseract-ocr"])
def test_an_own_dockerfile_without_the_apps_program_gets_a_warning(step):
    write_files(Path(), APP | {"app.py": FLASK + READS, "Dockerfile": IMAGE + step})
    plan = dry_run(DeployRequest("rag", ".", project=ProjectOptions(container=True)), ".")
    assert any("tesseract-ocr" in line for line in plan.warnings) == (not step)


@pytest.mark.parametrize("container", [None, True])
def test_the_script_of_a_page_leads_to_that_page_and_not_to_the_api_beside_it(container):
    write_files(Path(), APP | {"main.py": FLASK, "ui.py": "import streamlit as st\nst.title('a')"})
    with pytest.raises(InvalidArgument) as refused:
        dry_run(DeployRequest("rag", "ui.py", project=ProjectOptions(container=container)), "ui.py")
    assert commands_in(str(refused.value)) == [f"{DEPLOY} --web ui.py --container"]


@pytest.mark.parametrize(("more", "links", "count"), [("", [], 1), ("", ["api:8000"], 0), ("import uvicorn", [], 0)])
def test_a_page_that_calls_localhost_is_told_of_links(more, links, count):
    page = "import requests, streamlit as st\nst.write(requests.get('http://127.0.0.1:8000/a'))\n"
    write_files(Path(), {"ui.py": page + more})
    options = ProjectOptions(model="rag", path=".", container=True, config=ModelConfig(links=links_setting(links)))
    assert ["rag --link TARGET:8000" in one.text for one in plan_attempt(options).guesses] == [True] * count


def test_a_dockerfile_that_copies_from_above_is_deployed_by_its_path():
    dockerfile = "FROM python:3.11\nCOPY page/app.py requirements.txt ./\nCMD python app.py\n"
    write_files(Path(), APP | {"page/app.py": GRADIO, "page/Dockerfile": dockerfile})
    with pytest.raises(InvalidArgument, match="deploy rag page/Dockerfile"):
        dry_run(DeployRequest("rag", "page"), "page")
    for path, count in ("page", 1), ("page/Dockerfile", 0):
        build = plan_attempt(ProjectOptions(path=path, container=True)).build
        assert ["page/Dockerfile" in line for line in build.missed_in("")] == [True] * count


@pytest.mark.parametrize(
    "files",
    [
        {"Procfile": "web: gunicorn app:app\nworker: play --volume 80"},
        {"start.sh": "docker run --volume pgdata:/data postgres\ngunicorn app:app"},
    ],
)
def test_a_word_of_the_project_becomes_no_option(files):
    assert "--volume" not in str(printed(APP | {"app.py": FLASK} | files))


@pytest.mark.parametrize("own", [{}, {"Dockerfile": IMAGE}])
@pytest.mark.parametrize("options", [{}, {"container": True}])
@pytest.mark.parametrize("web", ["", "web: gunicorn app:app"])
def test_a_procfiles_release_gets_its_switch(own, options, web):
    files = APP | own | {"app.py": FLASK, "Procfile": f"release: python migrate.py\n{web}"}
    assert printed(files, **options) == [f"{DEPLOY} --container --release"]
    assert printed({}, container=True, release=True) == printed({}, container=True, release=False) == []


@pytest.mark.parametrize(
    "source",
    [
        "def pick(): return 'base', 'cpu'\nname, device = pick()",
        "M = {'a': ('base', 'float16')}\nname = M[input()][0]",
        "M = {'a': {'id': 'base'}}\nform = {'id': 'upload'}\nname = M[input()]['id']",
        "C = {'size': 'base', 'dtype': 'float'}\nname = C.get(input())",
        "name = 'base'\nButton(name='upload')",
        "C = {'size': None}\nC['size'] = 'base'\nname = C['size']",
        "class Settings: pass\nname = Settings(size='base').size",
    ],
)
def test_a_word_that_only_stands_near_a_models_name_is_not_fetched(source):
    assert [one.what for one in downloads_of(code_of(f"import whisper\n{source}\nwhisper.load_model(name)"))] == [
        "base"
    ]


CHOOSES = "import x, nltk\nnltk.download('punkt')\ndef f(name): x.A.from_pretrained(name)\n"
CHOOSES += "M = {'a': 'o/a', 'b': 'o/b', 'c': 'o/c'}\n"


@pytest.mark.parametrize(
    ("source", "default"),
    [
        ("f(st.selectbox('m', ['o/a', 'o/b', 'o/c']))", "o/a"),
        ("f(M[st.selectbox('m', list(M.keys()), index=1)])", "o/b"),
        ("gr.Interface(f, gr.Dropdown(['o/a', 'o/b', 'o/c'], value='o/c'))", "o/c"),
        ("def ask(size='b'): f(M[size])", "o/b"),
        ("f(M.get(os.getenv('SIZE', 'c')))", "o/c"),
        ("f(M[input()])", ""),
        ("for one in M.values(): f(one)", ""),
        ("f(st.selectbox('m', ['o/a', 'o/b']))", ""),
    ],
)
def test_the_printed_command_narrows_many_models_to_the_default(source, default):
    only = f" --fetch-only {default}" if default else ""
    assert printed(APP | {"app.py": FLASK + CHOOSES + source}) == [f"{DEPLOY} --fetch{only}"]


def test_fetch_only_narrows_just_the_calls_that_have_its_model():
    code = code_of(FLASK + CHOOSES + "f(M[input()])")
    assert [one.what for one in downloads_of(code)] == ["punkt", "o/a", "o/b", "o/c"]
    assert [one.what for one in downloads_of(code, ["o/b"])] == ["punkt", "o/b"]
    assert printed(APP, fetch_only=("o/b",)) == []
    with pytest.raises(InvalidArgument, match="o/typo"):
        dry_run(DeployRequest("rag", ".", project=ProjectOptions(fetch_only=("o/typo",))), ".")
