# `--files`, and counting with `rg`.
import os

import pytest

from idunno.base.errors import NotFound, PermissionDenied
from idunno.grep.engine import Search
from idunno.grep.files import open_files
from idunno.grep.messages import Order, Query
from idunno.grep.ripgrep import count_lines, suits
from tests.needs import needs
from tests.unit.grep.support import Ring

TEXT = "one 12 [x]\nOne_two\r\n\nÄpfel äpfel\tK\u212a\n".encode() + b"\xff\x00one\n10.0.3.4 PUT a@b.org\nlast one"
COMMON = ["one", "^one", "one$", "^$", "o.e", r"\w+\s\d{2}", r"\bone\b", r"\[x\]", "[^a-z ]", "(?:PUT|two) ?", "k"]
COMMON += [r"^.pfel", r"^..pfel", r"two.$", r"\W\S", "x*", r"10\.[0-9]+\.", "[a-z]+@[a-z]+", "- -", r"[\w.]{8,}?"]


def chosen(logs, pattern):
    files = open_files(Order(Query("x", files=pattern), "n1", str(logs), 1))
    for _, handle in files:
        handle.close()
    return [name for name, _ in files]


def test_an_admin_chooses_regular_files_but_none_of_a_node_besides_its_logs(tmp_path):
    for name in ("n1/logs/stderr.log", "n1/cluster.key", "n2/cluster.key", "n2/blocks/a", "app/b.log", "app/a.log"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("x")
    os.mkfifo(tmp_path / "app/pipe.log")
    (tmp_path / "app/link").symlink_to(tmp_path / "n1/cluster.key")
    logs = tmp_path / "n1/logs"
    assert chosen(logs, "*.log") == ["stderr.log"]
    assert chosen(logs, f"{tmp_path}/app/*.log") == [f"{tmp_path}/app/a.log", f"{tmp_path}/app/b.log"]
    for pattern in ("../*", f"{tmp_path}/app/link", "../../n2/blocks/*"):
        with pytest.raises(PermissionDenied):
            chosen(logs, pattern)
    with pytest.raises(NotFound):
        chosen(logs, "*.txt")


async def test_a_reader_chooses_no_files(tmp_path):
    with pytest.raises(PermissionDenied):
        await Ring(tmp_path, 1).ask(Query("x", files="*.log"))


@pytest.mark.parametrize("pattern", ["a++", "(?i)a", r"(a)\1", "[[:alpha:]]", "a{,2}", "ä", r"\<a", "[a&&b]", r"a\Z"])
def test_rg_gets_no_pattern_that_it_may_read_in_another_way(pattern):
    assert not suits(Query(pattern, count_only=True))


@pytest.mark.slow
@pytest.mark.real_time
@needs("rg", "ripgrep")
@pytest.mark.parametrize("options", [{}, {"ignore_case": True}, {"invert": True}])
async def test_rg_counts_what_python_counts(tmp_path, options):
    for name in ("node.jsonl", "node.jsonl.1"):
        (tmp_path / name).write_bytes(TEXT)
    for pattern in COMMON:
        query = Query(pattern, count_only=True, **options)
        search = Search(query, "n1")
        list(search.file("node.jsonl", [TEXT]))
        assert await count_lines(Order(query, "n1", str(tmp_path), 1)) == 2 * search.found.count, pattern


@pytest.mark.real_time
async def test_without_rg_the_count_is_left_to_python(tmp_path, monkeypatch):
    (tmp_path / "node.jsonl").write_bytes(TEXT)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert await count_lines(Order(Query("one", count_only=True), "n1", str(tmp_path), 1)) is None
