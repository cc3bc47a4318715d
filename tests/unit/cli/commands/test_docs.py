# `idunno docs`.
from __future__ import annotations

import json
import re
import runpy
import sys
import tomllib
from pathlib import Path

import click
import pytest

from idunno.cli.commands.docs import locate, pages, section

ROOT = Path(__file__).parents[4]
MOVED = tomllib.loads((ROOT / "docs/moved.toml").read_text("utf-8"))


def test_it_lists_the_pages_without_a_cluster(idunno):
    assert re.search(r"(?m)^reference/errors +Errors$", idunno.ok("docs").out)
    assert {"page": "reference/errors", "title": "Errors"} in idunno.ok("docs", "--json").json
    assert idunno.asked == []


@pytest.mark.parametrize(
    "name", ["node-toml", "node.toml", "reference/node-toml", "docs/reference/node-toml.md", "../node-toml.md#http"]
)
def test_a_pipe_gets_the_markdown(idunno, name):
    assert idunno.ok("docs", name).out == pages()["reference/node-toml"].read_text("utf-8")


@pytest.mark.slow
def test_every_published_name_still_leads_to_a_page():
    known = pages()
    for name in Path(__file__).with_name("published_pages.txt").read_text("utf-8").split():
        assert locate(name, known) == MOVED.get(name, name)
        assert locate(name.rpartition("/")[2], known).partition("#")[0] in known


def test_moved_pages_are_gone_and_their_targets_exist():
    known = pages()
    for old, new in MOVED.items():
        page, _, anchor = new.partition("#")
        assert old not in known
        assert page in known
        assert not anchor or section(known[page].read_text("utf-8"), anchor)


def test_a_former_name_shows_the_section_that_took_it_over(idunno):
    shown = idunno.ok("docs", "web-apps").out  # the guide, although a reference page has this name too
    assert shown.startswith("## FastAPI and Flask\n")
    assert "\n## " not in shown
    assert "`idunno docs guides/your-project`" in shown


def test_a_section_includes_its_code_and_subsections():
    wanted = "## A model's `log`\n\n```bash\n# a comment\n```\n\n### Below\n\nText."
    assert section(f"# Page\n\n{wanted}\n\n## Next\n", "a-models-log") == wanted


@pytest.mark.slow
def test_the_site_redirects_former_urls(tmp_path):
    pytest.importorskip("mkdocs")
    runpy.run_path(str(ROOT / "scripts/mkdocs_hooks.py"))["on_post_build"]({"site_dir": tmp_path})
    for old, new in MOVED.items():
        path = tmp_path / f"{old}.html"
        (url,) = re.findall(r'href="(.*?)"', path.read_text("utf-8"))
        assert (path.parent / re.sub(r"(/index)?\.html", "", url)).resolve() == tmp_path / new


def test_it_prints_the_grafana_dashboard(idunno):
    assert json.loads(idunno.ok("docs", "grafana.json").out)["panels"]


@pytest.mark.parametrize(
    ("name", "near"), [("metric", "reference/metrics"), ("backup", "guides/backup-and-recovery"), ("../../README", "")]
)
def test_an_unknown_page_suggests_near_ones(idunno, name, near):
    outcome = idunno("docs", name)
    assert (outcome.status, outcome.out) == (1, "")
    assert near in outcome.error


def test_a_terminal_gets_rendered_tables_with_nothing_cut_off(idunno, monkeypatch):
    paged = []
    monkeypatch.setenv("COLUMNS", "50")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr(click, "echo_via_pager", lambda text: paged.append(click.unstyle(text)))
    idunno.ok("docs", "errors")
    assert "| --- |" not in paged[0]
    assert "…" not in paged[0]
    assert max(map(len, paged[0].splitlines())) <= 50
