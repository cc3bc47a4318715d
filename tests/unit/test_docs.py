# The manual agrees with the code. `mkdocs build` checks the links between its pages.
from __future__ import annotations

import re
import runpy
from functools import cache
from pathlib import Path

from idunno.cli.commands.docs import locate, pages, section
from idunno.ipc.spawn import INHERITED
from idunno.models.requirements import pip_settings

ROOT = Path(__file__).parents[2]
FOLDERS = ("idunno", "tests", "bench", "examples", "scripts", "deploy", "docs")
SUFFIXES = ("", ".py", ".js", ".html", ".md", ".yaml", ".toml")


@cache
def texts() -> dict[str, str]:
    paths = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(one for top in FOLDERS for one in (ROOT / top).rglob("*"))]
    return {
        str(path.relative_to(ROOT)): path.read_text("utf-8", errors="replace")
        for path in paths
        if path.suffix in SUFFIXES and path.is_file()
    }


def test_the_generated_pages_are_current():
    runpy.run_path(str(ROOT / "scripts" / "reference"))["main"](check=True)


def test_the_index_lists_every_page():
    listed = re.findall(r"\]\(([\w/-]+?)(?:/index)?\.md", texts()["docs/index.md"])
    expected = {name for name, path in pages().items() if path.suffix == ".md" and "/decisions/" not in name}
    assert expected - set(listed) == {"index"}


def test_the_page_on_features_describes_each_and_names_parts_that_exist():
    package = ROOT / "idunno"
    page = section(texts()["docs/internals/features.md"], "features")
    rows = re.findall(r"(?m)^\| `(\w+)` \| .+ \| (.+) \|$", page)
    folders = [path.parent.name for path in package.glob("features/*/__init__.py")]
    assert sorted(name for name, _ in rows) == sorted(folders)
    cited = [path for _, parts in rows for path in re.findall(r"`(\w+/[\w/.]*)`", parts)]
    paths = [package / path.replace("state_machine/", "coordinator/state_machine/") for path in cited]
    assert [path for path in paths if not path.exists()] == []


def test_every_cited_path_exists():
    cited = {(name, path) for name, text in texts().items() for path in re.findall(r"(?<![\w/])docs/[\w/-]+\.md", text)}
    assert sorted(one for one in cited if not (ROOT / one[1]).exists()) == []


def test_every_page_that_a_message_names_exists():
    known = pages()
    for name, text in texts().items():
        if not name.startswith("tests/"):
            # A string or a docstring may break between the words.
            for page in re.findall(r'`idunno(?:\s|f?")+docs(?:\s|f?")+([a-z][\w./-]*)`', text):
                assert locate(page, known), name


def test_messages_do_not_cite_paths_that_a_wheel_lacks():
    for name, text in texts().items():
        if name.startswith("idunno/") and name.endswith(".py"):
            assert not re.findall(r"(?m)^[^#\n]*\bdocs/[\w/-]+\.md", text), f"{name}: write see `idunno docs PAGE`"


def test_every_environment_variable_is_documented():
    source = "\n".join(text for name, text in texts().items() if name.startswith(("idunno/", "deploy/")))
    read = {
        *re.findall(r"\bIDUNNO_[A-Z_]+", source),
        *re.findall(r'(?:getenv|(?:environ|environment|variables)\.get)\("(\w+)"', source),
        *re.findall(r'environ\["(\w+)"\](?! =)', source),
        *INHERITED,
        *pip_settings.PROXIES,
        *pip_settings.FILE_VARIABLES,
        *(f"PIP_{key.upper().replace('-', '_')}" for key in pip_settings.TAKEN),
    }
    documented = set(re.findall(r"`(\w+)`", texts()["docs/reference/environment.md"]))
    assert read - documented == set()
    assert {name for name in documented if name.startswith("IDUNNO_")} <= read
