"""How a version's flags, its name's settings and its model.toml combine."""

import msgspec
import pytest

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.client.declarations.cluster_file import read, write
from idunno.client.deploy.announcing import settings_note
from idunno.client.deploy.env_files import check_hides_secrets
from idunno.features.replicas.client import choice_for
from idunno.features.secrets.api import SealedEnv
from idunno.features.secrets.client.deploying import Provisions
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.models.hosted.replication import SINGLE, WorkerCounts
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.run_files import RunFiles
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import Previous, ProjectOptions
from idunno.planner.runs.spec import RecordedFlags, run_spec


def spec(config=NO_CONFIG, toml=b"", access=NO_ACCESS, counts=(), runtime="web", **launch):
    files = RunFiles({ENTRY: msgspec.json.encode({"launch": launch}), "model.toml": toml}.get)
    return run_spec(runtime, files, RecordedFlags(access, counts=WorkerCounts(*counts)), config)


def test_a_flag_wins_over_a_setting_which_wins_over_model_toml():
    config = ModelConfig(env={"A": "name", "B": "name"}, secrets=("D", "E"), network=(443,), min_workers=2)
    toml = b'env = {A = "toml", B = "toml", C = "toml", D = "toml"}'
    found = spec(config, toml, Access(ports=(5432,)), counts=[1], env={"A": "flag", "E": "flag"})
    assert found.variables == {"A": "flag", "B": "name", "C": "toml", "E": "flag"}
    assert (found.secrets, found.ports, found.counts) == (("D",), (443, 5432), (1, 0, 0))
    used, overridden = settings_note("m", found).split(";")
    assert all(key in used for key in ("env.B", "secret.D", "network.443"))
    assert all(key in overridden and key not in used for key in ("env.A", "secret.E", "min-workers"))


def test_settings_that_a_kind_ignores_are_named():
    note = settings_note("m", spec(ModelConfig(env={"A": "1"}, workers=2), runtime="onnx"))
    assert note.endswith("uses workers; a model of kind onnx has no use for env.A")


def test_the_counts_of_the_name_promise_replicas_and_stay_out_of_the_version():
    choice = choice_for(spec(ModelConfig(workers=3)))
    assert (choice.replication, choice.counts, choice.warning) == (SINGLE, (0, 0, 0), "")
    assert "because of `config --workers 3`" in choice.note


@pytest.mark.parametrize("config", [ModelConfig(secrets=("S",)), ModelConfig(network=(443,))])
def test_a_source_that_others_may_change_gets_nothing_of_the_name(config):
    provisions = Provisions(NO_ACCESS, SealedEnv(), config)
    provisions.check_source("models:/m/1")
    for source in (["sdfs:m.py"], ["models:/m/1", "models:/m@best"]):
        with pytest.raises(PermissionDenied):
            provisions.check_source(*source)


def app_with(folder, files, **options):
    for name, text in {"app.py": "import flask\napp = flask.Flask(__name__)\n", **files}.items():
        (folder / name).write_text(text)
    return find_project(folder, "", Choices(), ProjectOptions(**options))


def test_a_file_that_a_secret_may_name_is_sent_only_if_it_already_serves(tmp_path):
    files = {".env": "TABLE=a.csv\nDB=sqlite:///dev.db", ".idunnoignore": "b.csv"}
    files |= dict.fromkeys(["a.csv", "b.csv", "dev.db", "secrets.json"], "1")
    kept = frozenset({"a.csv", "b.csv", "secrets.json", "gone.csv"})
    found = app_with(tmp_path, files, config=ModelConfig(secrets=("DB", "TABLE")), previous=Previous("web", kept))
    assert {file.name for file in found.files} & files.keys() == {"a.csv"}
    [warning] = found.warnings
    assert "`!dev.db`" in warning


@pytest.mark.parametrize("name", ["env.prod", "variables", "settings.txt"])
def test_the_env_file_of_a_name_is_not_published_under_any_name(tmp_path, name):
    config = ModelConfig(secrets=("KEY", "OTHER"))
    harmless = {"README.md": "Set it:\nKEY=yours", "env.example": "KEY=yours", "a.py": "KEY=None", "blank": "KEY="}
    check_hides_secrets(app_with(tmp_path, harmless), set(), config)
    with pytest.raises(InvalidArgument, match=f"{name} sets the secret KEY"):
        check_hides_secrets(app_with(tmp_path, {name: "# ours\nKEY=hidden\nDEBUG=0"}), set(), config)
    check_hides_secrets(app_with(tmp_path, {".idunnoignore": f"!{name}"}), set(), config)


def test_a_config_table_is_read_as_the_cluster_stores_it_and_written_back():
    file = read(b'[models."a.b".config]\nmemory = "2 GB"\nnetwork = [9, 1, 9]\nhosts = ["A.example."]\nenv.A = ""')
    assert file.models["a.b"].config == ModelConfig(
        env={"A": ""}, network=(1, 9), memory=2 * 10**9, hosts=("a.example",)
    )
    assert read(write(file).encode()) == file


@pytest.mark.parametrize("line", ["host = []", "memory = 2", 'memory = "x"', "public = 1", "env.A = 1", "workers = -1"])
def test_a_bad_config_table_is_refused(line):
    with pytest.raises(InvalidArgument, match=r"models\.m\.config"):
        read(f"[models.m.config]\n{line}".encode())


@pytest.mark.parametrize("runtime", ["python", "onnx", "web"])
def test_a_version_without_a_container_has_no_use_for_a_cache(runtime):
    note = settings_note("m", spec(ModelConfig(cache_dirs=("/root/.cache",)), runtime=runtime))
    assert note.endswith("has no use for cache-dir./root/.cache")
