"""A project's list of packages becomes the requirements.txt of its version."""

from __future__ import annotations

import json

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.files import files_in
from idunno.models.requirements import RELAX, read_mode, read_requirements
from idunno.runner.old_pickles import missing_state
from tests.support.samples.package_lists import PRIVATE, PYPI, entries, packages, required, stored

WINDOWS = "sys_platform == 'win32'"
POETRY = """[tool.poetry.dependencies]
python = "^3.9"
web = {version = "1", extras = ["fast"]}
[tool.poetry.group.dev.dependencies]
lint = "*"
"""


def locks(index):
    """In each, `web[fast]` needs `loop`, and `color` on Windows. `lint` is for development."""
    own = 'dependencies = [{name = "web", extra = ["fast"]}]\ndev-dependencies.dev = [{name = "lint"}]'
    web = f'dependencies = [{{name = "color", marker = "{WINDOWS}"}}]\noptional-dependencies.fast = [{{name = "loop"}}]'
    uv = f'source.registry = "{index}"\nwheels = [{{hash = "sha256:ab"}}]'
    poetry = f'source = {{type = "legacy", url = "{index}"}}\nfiles = [{{hash = "sha256:ab"}}]'
    graph = f"""extras = {{fast = ["loop (>=1)"], all = ["lint"]}}
        dependencies.color = {{version = "*", markers = "{WINDOWS}"}}
        dependencies.lint = {{version = "*", optional = true}}
        dependencies.loop = {{version = "*", optional = true, markers = 'extra == "fast"'}}"""
    main, pin = 'groups = ["main"]', {"version": "==1", "hashes": ["sha256:ab"]}
    marked, marker = f'{main}\nmarkers.main = "{WINDOWS}"', f'marker = "{WINDOWS}"'
    pylock = f'index = "{index}"\nwheels = [{{hashes.sha256 = "ab"}}]'
    grouped = "marker = \"'dev' in dependency_groups\""
    pipenv = {"default": {"web": pin, "loop": pin, "color": pin | {"markers": WINDOWS}}, "develop": {"lint": pin}}
    project = entries("package", 'source.editable = "."', own=own)
    return [
        {"uv.lock": project + entries("package", uv, web=web, loop="", color="", lint="")},
        {"pylock.toml": entries("packages", pylock, web="", loop="", color=marker, lint=grouped)},
        {"poetry.lock": entries("package", poetry, web=graph, loop="", color="", lint=""), "pyproject.toml": POETRY},
        {"poetry.lock": entries("package", poetry, web=main, loop=main, color=marked, lint='groups = ["dev"]')},
        {"Pipfile.lock": json.dumps({"_meta": {"sources": [{"name": "pypi", "url": index}]}, **pipenv})},
    ]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("files", locks(PYPI))
def test_a_lock_gives_its_main_packages_with_extras_and_markers(tmp_path, files, encoding):
    found = packages(tmp_path, files, encoding)
    assert required(found) == ["loop==1 --hash=sha256:ab", "web==1 --hash=sha256:ab"]
    assert required(found, sys_platform="win32") == ["color==1", *required(found)]


@pytest.mark.parametrize("files", locks(PRIVATE))
def test_a_private_package_keeps_its_hashes_also_through_an_export(tmp_path, files):
    found = packages(tmp_path / "a", files, relax=True)
    assert required(found) == ["loop==1 --hash=sha256:ab", "web==1 --hash=sha256:ab"]
    assert "token" not in f"{stored(found)}{found.notes}"
    again = packages(tmp_path / "b", {"requirements.txt": stored(found).decode()}, relax=True)
    assert required(again) == required(found)
    assert read_mode(stored(again)) == RELAX


@pytest.mark.parametrize(
    "files",
    [
        {"requirements.txt": "own @ git+https://me:token@git.example/own.git"},
        {"requirements.txt": "-e git+https://git.example/x.git@ab#egg=own"},
        {"requirements.txt": "own @ file:///elsewhere/own"},
        {"pyproject.toml": 'project.dependencies = ["own"]\ntool.uv.sources.own.index = "ours"'},
        {"pyproject.toml": 'tool.poetry.dependencies.own = {version = "1", source = "ours"}'},
    ],
)
def test_a_package_from_elsewhere_is_never_taken_from_the_index(tmp_path, files):
    with pytest.raises(InvalidArgument, match="pip wheel") as refusal:
        packages(tmp_path, files)
    assert "token" not in str(refusal.value)
    assert read_requirements(stored(packages(tmp_path, files, relax=True))) == ["constraint: own<0"]
    assert required(packages(tmp_path, {"wheels/own-1-py3-none-any.whl": ""})) == ["wheels/own-1-py3-none-any.whl"]


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("requirements.txt", f"-i {PYPI}\nsklearn==0.0\npywin32==227\npickle", "scikit-learn"),
        ("requirements.txt", "six @ file:///C:/ci/six_1605187374963/work", "six"),
        ("requirements.txt", "a==1  # in C:\\libs\\\nb==2\n# \\\nc\\\n==3", "a==1 b==2 c==3"),
        ("requirements.txt", f"a\n./absent/b-1-py3-none-win_amd64.whl ; {WINDOWS} and python_version > '3'", "a"),
        ("setup.cfg", "[options]\ninstall_requires =\n  a==1  # old\n  b; os_name == 'nt'", "a==1"),
        ("pylock.prod.toml", entries("packages", f'index = "{PYPI}"', a=""), "a==1"),
        ("requirements/prod.txt", "a==1", "a==1"),
        ("pyproject.toml", 'project.dependencies = ["a[b]>1"]\ndependency-groups.dev = ["c"]', "a[b]>1"),
        ("pyproject.toml", '[tool.poetry.dependencies]\na = "^0.2.3"\nb = "~1.2"', "a<0.3,>=0.2.3 b<1.3,>=1.2"),
        ("Pipfile", '[packages]\na = "*"\n[dev-packages]\nb = "*"', "a"),
        ("environment.yml", "dependencies:\n- mkl=1\n- pip:\n  - a==1\n- numpy=1.26=py3", "a==1 numpy==1.26.*"),
        ("setup.py", 'NEEDS = ["a"]\nsetup(install_requires=NEEDS)', "a"),
        (
            "app.py",
            "import os, stranger, sklearn.svm\nfrom fastapi import Form",
            "fastapi python-multipart scikit-learn",
        ),
    ],
)
def test_lists_as_people_write_them(tmp_path, name, text, expected):
    assert required(packages(tmp_path, {name: text}, "utf-16")) == expected.split()


def test_includes_and_the_project_itself(tmp_path):
    project = '[project]\ndependencies = ["b"]\noptional-dependencies = {web = ["c"], dev = ["d"]}'
    files = {"requirements.txt": "-r r/base.txt\n-e .[web]", "r/base.txt": "a\n-r base.txt\n-c pins", "r/pins": "a<2"}
    found = packages(tmp_path, files | {"pyproject.toml": project, "src/own/__init__.py": ""}, is_discovered=False)
    assert read_requirements(stored(found)) == ["a", "constraint: a<2", "b", "c"]
    assert found.path == ("src",)
    assert "--requirements" not in found.notes[0]


def test_only_a_chosen_list_leads_outside_the_folder(tmp_path):
    root, files = tmp_path / "project", {"requirements.txt": "-r ../shared.txt", "../shared.txt": "a"}
    with pytest.raises(InvalidArgument, match="--requirements"):
        packages(root, files)
    assert required(packages(root, files, requirements=root / "requirements.txt")) == ["a"]


def test_a_folder_that_needs_no_discovery_keeps_its_packages_with_a_warning(tmp_path):
    found = packages(tmp_path, locks(PYPI)[0], is_discovered=False)
    assert found.files == files_in(tmp_path)
    assert f"--requirements {tmp_path}/uv.lock" in found.notes[0]
    assert "web==1 --hash=sha256:ab" in required(
        packages(tmp_path, {}, is_discovered=False, requirements=tmp_path / "uv.lock")
    )


def test_what_only_a_pickle_imports_is_added(tmp_path):
    files = {"requirements.txt": "flask", "app.py": "open('a.pkl')", "a.pkl": "cpandas.core.frame\nDataFrame\n."}
    assert required(packages(tmp_path, files)) == ["flask", "pandas"]


def test_an_empty_list_selects_the_nodes_packages(tmp_path):
    assert not required(packages(tmp_path, {"requirements.txt": "", "app.py": "import flask"}))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("uv.lock", "<<<<<<< HEAD"),
        ("Pipfile.lock", "[]"),
        ("requirements.txt", "numpy 1 2"),
        ("pylock.toml", 'lock-version = "2.0"\npackages = []'),
        ("uv.lock", "version = 2"),
        ("poetry.lock", 'metadata.lock-version = "3.0"'),
    ],
)
def test_an_unusable_list_is_refused_by_name(tmp_path, name, text):
    with pytest.raises(InvalidArgument, match=name):
        packages(tmp_path, {name: text})


def test_only_an_old_pickle_gets_later_settings_and_names():
    class Scaler:
        def __init__(self, clip=False): ...

    assert missing_state(Scaler, {"_sklearn_version": "0.22.1", "sigma_": 2}) == {"clip": False, "var_": 2}
    assert not missing_state(Scaler, {"_sklearn_version": "1.1.3"})


@pytest.mark.parametrize(
    ("pins", "release"),
    [
        ("numpy==1.19.5", "==2.12.1"),
        ("numpy==1.25.2", "==2.15.1"),
        ("numpy==1.24.3\nKeras==2.13.1", "==2.13.0"),
        ("numpy==1.26.4", ""),
    ],
)
def test_an_unlisted_tensorflow_is_pinned_beside_old_pins(tmp_path, pins, release):
    files = {"requirements.txt": pins, "app.py": "import tensorflow"}
    assert f"tensorflow{release}" in required(packages(tmp_path, files))
