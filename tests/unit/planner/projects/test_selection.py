"""Groups, extras and indexes of a project's list, and the metadata of its own package."""

from __future__ import annotations

import json
import pickle
import sys
from importlib.metadata import distributions

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.files import files_in
from idunno.models.kinds.repositories import Choices
from idunno.models.requirements import FIT, read_mode
from idunno.models.requirements.indexes import CUDA_NOTICE, TORCH_NOTE
from idunno.models.requirements.install_options import Lock, read_options
from idunno.planner.packages.choosing import packages_of
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions
from tests.support.samples.package_lists import PRIVATE, PYPI, entries, packages, required, stored

TORCH = "https://download.pytorch.org/whl"
STANDARD = """project = {name = "own", dependencies = ["a==1"], optional-dependencies.Very_Fast = ["fast==1"]}
dependency-groups = {dev = ["lint==1"], serve = ["web==1"], more = ["joblib==1"]}
tool.uv.default-groups = ["dev", "serve"]"""
POETRY = """[tool.poetry]
dependencies = {a = "1", fast = {version = "1", optional = true}}
extras.very-fast = ["fast"]
group.dev.dependencies.lint = "1"
group.serve.dependencies.web = "1"
group.more = {optional = true, dependencies.joblib = "1"}"""
UV_ROOT = """source.virtual = "."
dependencies = [{name = "a"}]
optional-dependencies.very-fast = [{name = "fast"}]
dev-dependencies = {dev = [{name = "lint"}], serve = [{name = "web"}], more = [{name = "joblib"}]}"""
GROUPS = {"a": "main", "lint": "dev", "web": "serve", "joblib": "more"}
ALL = dict.fromkeys([*GROUPS, "fast"], "")
EXTRAS = 'extras.very-fast = ["fast"]\n'
POETRY_2 = {name: f'groups = ["{group}"]' for name, group in GROUPS.items()}
POETRY_2["fast"] = """groups = ["main"]\nmarkers = 'extra == "very-fast"'"""
PYLOCK = {name: f"""marker = '"{group}" in dependency_groups'""" for name, group in GROUPS.items()}
PYLOCK["fast"] = """marker = '"very-fast" in extras'"""
PYLOCK_HEAD = """extras = ["very-fast"]
dependency-groups = ["dev", "serve", "more"]
default-groups = ["main", "dev", "serve"]
"""
PROJECTS = [
    {"pyproject.toml": STANDARD},
    {"pyproject.toml": POETRY},
    {
        "pyproject.toml": STANDARD,
        "uv.lock": entries("package", own=UV_ROOT) + entries("package", f'source.registry = "{PYPI}"', **ALL),
    },
    {"pyproject.toml": POETRY, "poetry.lock": EXTRAS + entries("package", **ALL)},
    {"pyproject.toml": POETRY, "poetry.lock": EXTRAS + entries("package", **POETRY_2)},
    {"pylock.toml": PYLOCK_HEAD + entries("packages", f'index = "{PYPI}"', **PYLOCK)},
]


@pytest.mark.parametrize("files", PROJECTS)
def test_groups_and_extras_are_selected_alike_in_every_format(tmp_path, files):
    assert required(packages(tmp_path, files)) == ["a==1", "web==1"]
    assert required(packages(tmp_path, files, groups=("dev",))) == ["a==1", "lint==1", "web==1"]
    assert required(packages(tmp_path, files, groups=("main",), extras=("very_fast",))) == ["a==1", "fast==1"]
    with pytest.raises(InvalidArgument, match="--group serve"):
        packages(tmp_path, files, groups=("serv",))


@pytest.mark.parametrize("files", PROJECTS)
def test_an_import_gets_the_version_of_an_unselected_group(tmp_path, files):
    found = packages(tmp_path, files | {"app.py": "import joblib, fast, tqdm"})
    assert required(found) == ["a==1", "fast==1", "joblib==1", "tqdm", "web==1"]


def test_a_uv_lock_may_have_groups_without_a_project(tmp_path):
    lock, source = 'manifest.dependency-groups.serve = [{name = "a", extras = ["x"]}]\n', f'source.registry = "{PYPI}"'
    lock += entries("package", source, b="", a="resolution-markers = [\"os_name == 'nt'\"]")
    newer = 'resolution-markers = ["os_name != \'nt\'"]\noptional-dependencies.x = [{name = "b"}]'
    lock += entries("package", source, a=newer).replace('"1"', '"2"')
    files = {"uv.lock": lock, "pyproject.toml": 'dependency-groups.serve = ["a[x]"]\ntool.uv.default-groups = "all"'}
    assert required(packages(tmp_path, files)) == ["a==2", "b==1"]


def test_a_category_of_pipenv_is_a_group_and_chooses_the_lock(tmp_path):
    lock = {"_meta": {}, "default": {"a": {"version": "==1"}}, "serve": {"b": {"version": "==2"}}}
    files = {"Pipfile.lock": json.dumps(lock), "requirements.txt": "a"}
    assert required(packages(tmp_path, files, groups=("serve",))) == ["a==1", "b==2"]


@pytest.mark.parametrize("marker", ['extra == "{}"', 'extra == "cpu" or extra == "cu121"', 'os_name == "posix"'])
def test_poetrys_extras_choose_one_build_of_torch(tmp_path, marker):
    lock, project = 'extras = {cpu = ["torch"], cu121 = ["torch"]}\n', ""
    for build in ("cu121", "cpu"):
        lock += f"""[[package]]\nname = "torch"\nversion = "2+{build}"\ngroups = ["main"]
            markers = '{marker.format(build)}'\nsource = {{url = "{TORCH}/{build}", reference = "{build}"}}\n"""
        project += f"""[[tool.poetry.dependencies.torch]]\nsource = "{build}"\nmarkers = 'extra == "{build}"'\n"""
    files = {"poetry.lock": lock, "pyproject.toml": project, "app.py": "import torch"}
    for build in ("cu121", "cpu"):
        found = packages(tmp_path, files, extras=(build,))
        assert required(found) == [f"torch==2+{build}"]
        assert read_options(stored(found)).public_indexes == [f"{TORCH}/{build}"]
    if "extra" in marker:
        with pytest.raises(InvalidArgument, match="--extra cpu or --extra cu121"):
            packages(tmp_path, files)
    else:
        assert required(packages(tmp_path, files)) == ["torch==2+cpu"]


@pytest.mark.parametrize("groups", ["", 'groups = ["main"]'])
def test_the_cpu_build_comes_without_the_dependencies_of_the_cuda_build(tmp_path, groups):
    lock = entries("package", groups, cudnn='dependencies = {cublas = "*", a = "*"}', cublas="", a="")
    for build, needed in (("cu121", "cudnn"), ("cpu", "a")):
        torch = entries("package", groups, torch=f'python-versions = "*"\ndependencies.{needed} = "*"')
        lock += torch.replace('"1"', f'"1+{build}"')
    files = {"poetry.lock": lock, "pyproject.toml": 'tool.poetry.dependencies.torch = "1"'}
    assert required(packages(tmp_path, files)) == ["a==1", "torch==1+cpu"]


def test_uvs_conflicting_extras_also_choose_indirect_packages(tmp_path):
    lock = 'conflicts = [[{package = "own", extra = "x"}, {package = "own", extra = "y"}]]\n'
    lock += entries(
        "package", own='source.virtual = "."\ndependencies = [{name = "a"}]\nmetadata.provides-extras = ["x", "y"]'
    )
    needs = """dependencies = [{name = "b", marker = "extra == 'extra-3-own-x'"},
        {name = "c", marker = "os_name == 'posix' and extra != 'extra-3-own-x'"}]"""
    files = {"uv.lock": lock + entries("package", f'source.registry = "{PYPI}"', a=needs, b="", c="")}
    assert required(packages(tmp_path, files, extras=("x",))) == ["a==1", "b==1"]
    assert required(packages(tmp_path, files, extras=("y",))) == ["a==1", "c==1"]
    with pytest.raises(InvalidArgument, match="exclude each other"):
        packages(tmp_path, files, extras=("x", "y"))


@pytest.mark.parametrize("url", [f"{TORCH}/cpu", "https://mirrors.example/pypi/simple"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("requirements.txt", "--trusted-host a -i URL\na"),
        ("pyproject.toml", 'project.dependencies = ["a"]\ntool.uv.index = [{url = "URL", explicit = true}]'),
        ("Pipfile", 'source = [{url = "URL"}]\npackages.a = "*"'),
    ],
)
def test_a_public_index_is_reported(tmp_path, url, name, text):
    found = packages(tmp_path, {name: text.replace("URL", url)})
    assert any(note.startswith("warning:") and url in note for note in found.notes)
    assert not read_options(stored(found)).private_indexes


@pytest.mark.parametrize(
    "url", ["me:SECRET@{}/simple", "SECRET@{}", "me:SECRET/a@{}/", "{}/SECRET/simple", "{}?key=SECRET"]
)
def test_credentials_of_an_index_are_neither_sent_nor_printed(tmp_path, url):
    files = {"requirements.txt": "-r base.txt", "base.txt": f"-i https://{url.format('mirror.example')}\na"}
    found = packages(tmp_path, files, is_discovered=False)
    contents = [file.path.read_bytes() if file.path else file.content for file in found.files]
    assert "secret" not in f"{contents}{found.notes}".lower()
    assert "mirror.example" in str(found.notes)


@pytest.mark.parametrize("is_discovered", [False, True])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("uv.toml", '[[index]]\nurl = "URL"'),
        ("uv.toml", 'pip.extra-index-url = ["URL"]'),
        ("pyproject.toml", 'tool.poetry.source = [{url = "URL", priority = "explicit"}]'),
        ("Pipfile", 'source = [{url = "URL"}]'),
        ("pip.conf", f"[global]\nindex-url = {PYPI}\nextra-index-url =\n  URL"),
    ],
)
def test_an_index_in_the_settings_of_a_tool_is_reported_once(tmp_path, name, text, is_discovered):
    for lines in ("a", f"-i {PRIVATE}\na"):
        files = {"requirements.txt": lines, name: text.replace("URL", PRIVATE)}
        notes = packages(tmp_path, files, is_discovered=is_discovered).notes
        (warning,) = (note for note in notes if note.startswith("warning:"))
        assert "packages.example" in warning
        assert "token" not in warning


def test_an_extra_may_be_listed_in_a_file(tmp_path):
    project = 'project.name = "own"\ntool.setuptools.dynamic.optional-dependencies.Fast.file = ["fast.in"]'
    files = {"pyproject.toml": project, "fast.in": "b==1"}
    assert required(packages(tmp_path, files, extras=("fast",))) == ["b==1"]
    assert required(packages(tmp_path, files | {"requirements.txt": "-e .[fast]"})) == ["b==1"]


@pytest.mark.parametrize(
    ("name", "lock"),
    [
        (
            "uv.lock",
            entries("package", api='source.editable = "api"\ndependencies = [{name = "a"}]')
            + entries("package", a=f'source.registry = "{PYPI}"'),
        ),
        (
            "poetry.lock",
            entries("package", 'groups = ["main"]', a="", api='source = {type = "directory", url = "api"}'),
        ),
        ("pylock.toml", entries("packages", a=f'index = "{PYPI}"', api='directory.path = "api"')),
    ],
)
def test_the_lock_of_a_workspace_counts_for_its_members_only(tmp_path, name, lock):
    (tmp_path / name).write_text(lock)
    for folder, expected in (("api", "a==1"), ("other", "a")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "app.py").touch()
        (tmp_path / folder / "pyproject.toml").write_text(f'project = {{name = "{folder}", dependencies = ["a"]}}')
        found = packages_of(tmp_path, f"{folder}/app.py", files_in(tmp_path), ProjectOptions(), is_discovered=True)
        assert required(found) == [expected]


def test_listed_cuda_libraries_are_told_before_the_upload(tmp_path):
    assert CUDA_NOTICE in packages(tmp_path, {"requirements.txt": "nvidia-cublas-cu12==12.4"}).notes
    assert TORCH_NOTE in packages(tmp_path, {"requirements.txt": "torch"}).notes
    assert TORCH_NOTE not in packages(tmp_path, {"requirements.txt": "torch==2.5.1+cpu"}).notes
    assert CUDA_NOTICE not in packages(tmp_path, {"requirements.txt": "nvidia-ml-py\nnvidia-nccl-cu12"}).notes


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pyproject.toml", 'project = {name = "My.App", version = "1.2-rc1", scripts.run = "m:f"}'),
        ("pyproject.toml", 'tool.poetry = {name = "my-app", version = "1.2rc1", scripts.run = "m:f"}'),
        ("pyproject.toml", 'project = {name = "my-app", scripts.run = "m:f"}\ntool.hatch.version.path = "src/v.py"'),
        ("setup.py", 'V = "1.2rc1"\nsetup(name="my_app", version=V, entry_points={"console_scripts": ["run=m:f"]})'),
        ("setup.cfg", "[metadata]\nname = my-app\nversion = attr: v.VERSION\n[options.entry_points]\ng =\n run = m:f"),
    ],
)
def test_importlib_metadata_knows_the_project(tmp_path, name, text):
    found = packages(tmp_path, {name: text, "requirements.txt": "-e .", "src/v.py": 'VERSION: str = "1.2rc1"\n'})
    for file in (file for file in found.files if file.path is None):
        (tmp_path / file.name).parent.mkdir(exist_ok=True)
        (tmp_path / file.name).write_bytes(file.content)
    (package,) = distributions(name="my-app", path=[str(tmp_path)])
    assert (package.version, package.entry_points["run"].value) == ("1.2rc1", "m:f")


@pytest.mark.parametrize("code", ["", "from importlib.metadata import version"])
def test_a_computed_version_is_reported_only_to_code_that_may_read_it(tmp_path, code):
    files = {"setup.py": "setup(name='a', version=git())", "setup.cfg": "[options]\ninstall_requires = b==1"}
    found = packages(tmp_path, files | {"requirements.txt": ".", "app.py": code})
    assert required(found) == ["b==1"]
    assert ("warning" in str(found.notes)) == bool(code)


def test_the_project_has_metadata_if_its_list_is_in_another_folder(tmp_path):
    found = packages(tmp_path, {"setup.py": "setup(name='own', version='1')", "requirements/prod.txt": "a"})
    assert "own-1.dist-info/METADATA" in [file.name for file in found.files]


def test_relaxing_an_exported_lock_warns_of_its_hashes(tmp_path):
    exported = stored(packages(tmp_path / "a", PROJECTS[2])).decode()
    found = packages(tmp_path / "b", {"requirements.txt": exported}, is_discovered=False, relax=True)
    assert any(note.startswith("warning:") and "hashes" in note for note in found.notes)


def test_only_a_strict_lock_minds_the_patch_release_of_python():
    later = (f">=3.{sys.version_info.minor}.99",)
    assert not Lock("uv.lock", later).mismatch()
    assert Lock("pylock.toml", later, is_strict=True).mismatch()


def test_a_virtual_project_has_no_metadata(tmp_path):
    assert not any("dist-info" in file.name for file in packages(tmp_path, PROJECTS[2]).files)


def test_open_versions_of_a_model_py_are_fitted_to_its_pickles(tmp_path):
    (tmp_path / "a.pkl").write_bytes(pickle.dumps({"class": "sklearn.svm", "_sklearn_version": "0.22.1"}))
    (tmp_path / "model.py").write_text("open('a.pkl')\ndef predict(batch): ...")
    for line, mode in (("scikit-learn", FIT), ("scikit-learn==1.5.0", "")):
        (tmp_path / "requirements.txt").write_text(line)
        assert read_mode(stored(find_project(tmp_path, "", Choices(), ProjectOptions()))) == mode
