# `idunno docs`.
from __future__ import annotations

import json
import re
import sys

import click
import pytest

from idunno.cli.commands.docs import pages


def test_it_lists_the_pages_without_a_cluster(idunno):
    assert re.search(r"(?m)^reference/errors +Errors$", idunno.ok("docs").out)
    assert {"page": "reference/errors", "title": "Errors"} in idunno.ok("docs", "--json").json
    assert idunno.asked == []


@pytest.mark.parametrize(
    "name", ["node-toml", "node.toml", "reference/node-toml", "docs/reference/node-toml.md", "../node-toml.md#http"]
)
def test_a_pipe_gets_the_markdown(idunno, name):
    assert idunno.ok("docs", name).out == pages()["reference/node-toml"].read_text("utf-8")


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
