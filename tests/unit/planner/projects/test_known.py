"""The sandbox and an image follow the same tables."""

import subprocess
from itertools import product
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from idunno.models.known import undeclared
from idunno.models.known.credential_files import is_saved_login
from idunno.planner.dockerfiles.limits import limits_for
from idunno.worker.environments.fitting import _rows
from tests.unit.planner.builds.support import BASE, plan_of, version_of
from tests.unit.planner.projects.finding import PREDICT, _in_a_project, contents, find, sent  # noqa: F401
from tests.unit.planner.projects.writing import APP, FLASK, _without_settings, write  # noqa: F401

STORES = ["prod.env.local", "prod.env.bak", "a.env~", "_netrc", "huggingface/token"]


def in_image(files):
    return set(plan_of({"Dockerfile": BASE, **files}).build.context.files())


@pytest.mark.slow
def test_both_withhold_the_same_credentials():
    stems = ["prod.env", "_netrc", "token", "stored_tokens", "tokenizer", "secrets", "id_rsa", "environment"]
    parts = product(["", "conf/", "huggingface/", "b.env.old/"], stems, ["", ".local", "~", ".json", ".key"])
    files = dict.fromkeys(map("".join, parts), "") | {"live": "", "db.ini": "url=pg://a:b@c"}
    Path(".env").symlink_to("live")
    withheld = files.keys() - sent(find(APP | files))
    assert withheld == files.keys() - in_image({})
    assert {"live", "_netrc"} <= withheld < files.keys()
    assert all(map(is_saved_login, STORES))


@pytest.mark.parametrize(("module", "code"), [("app.py", FLASK), ("model.py", PREDICT)])
def test_a_login_stays_even_if_it_is_named(module, code):
    code += "open('prod.env.local')"
    found = find({module: code, ".idunnoignore": "!a.env~", **dict.fromkeys(STORES, "")}, env={"NETRC": "_netrc"})
    assert sent(found) == {module, "a.env~"}
    assert [name for name in STORES if name not in found.left_out] == ["a.env~"]


@pytest.mark.parametrize(
    ("lines", "is_kept"), [("!.git", True), ("*\n!.git/HEAD", True), ("!.*", False), ("!.git\n.git", False)]
)
def test_a_dockerignore_can_ask_for_the_history_but_not_for_its_token(lines, is_kept):
    files = in_image({".dockerignore": lines, ".git/HEAD": "", ".git/config": "url = https://a:b@example.com"})
    assert (".git/HEAD" in files, ".git/config" in files) == (is_kept, False)


def tightest(limits):
    pairs = sorted((line.split("<") for line in limits), key=lambda pair: Version(pair[1]), reverse=True)
    return dict(pairs)


def test_an_image_gets_the_limits_of_the_sandbox_on_both_sides_of_each_row():
    for row in (*undeclared.NEEDS, *undeclared.CONTEMPORARIES):
        name = Requirement(row).name
        for version in ("0.0.1", row.partition("<")[2] or "1"):
            of_worker = [
                one
                for table in (undeclared.NEEDS, undeclared.CONTEMPORARIES)
                for one in _rows(table, name, Version(version))
            ]
            assert tightest(limits_for([f"{name}=={version}", *undeclared.OPTIONAL])) == tightest(of_worker)


@pytest.mark.parametrize(
    ("lines", "limits"),
    [
        ("opencv_python_headless==4.8.1.78", "numpy<2"),
        ("pandas~=1.5 numpy>1.20", "numpy<2"),
        ("pandas<2.2.2", "numpy<2"),
        ("torch==2.1.0+cpu", "numpy<2"),
        ("pandas==2.2.* scipy>=1.1 flask", ""),
        ("pandas==1.5.3 numpy>=2", ""),
        ("xgboost==2.1.1", ""),
    ],
)
def test_a_limit_is_for_a_release_that_must_be_old_and_yields_to_the_list(lines, limits):
    assert limits_for(lines.split()) == limits.split()


def test_needs_hold_if_contemporaries_do_not_resolve():
    text = write(APP | {"requirements.txt": "flask==1.1.4"}).text
    command = text[text.index("{ pip") :].partition("; }")[0]
    pip = 'pip() { case "$*" in *markupsafe*) false;; *) echo "$*";; esac; }'
    assert "jinja2<3.1" in subprocess.check_output(["sh", "-c", f"{pip}; {command}; }}"], text=True)


def test_a_new_limit_changes_the_image_but_not_its_fingerprint(monkeypatch):
    before = write(APP | {"requirements.txt": "flask==3.0.0"})
    monkeypatch.setitem(undeclared.NEEDS, "flask<4", "click<9")
    after = write({})
    assert ("click<9" in after.text, after.portable_text) == (True, before.portable_text)


@pytest.mark.parametrize("rest", [" -i https://example.com/cpu", '; --index-url https://example.com; os_name == "nt"'])
def test_an_index_option_after_a_requirement_is_ignored_as_by_pip(rest):
    stored = contents(find(APP | {"requirements.txt": f"flask==2.2.5{rest}"}))["requirements.txt"]
    assert b"flask==2.2.5" in stored.splitlines()
    assert "werkzeug<3" in write({}).text


def test_a_sample_is_neither_sent_nor_suggested_as_secrets():
    assert "sample.env" not in in_image(APP | {"sample.env": "SOME_KEY=example"})
    assert (version_of({}).unused_env_file, find({}).unused_env_file) == (None, None)
