# The examples of docs/python.md and docs/http.md, one after another, as somebody would type them.
from __future__ import annotations

import re
import shutil
import subprocess
import sys
import textwrap
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster

pytestmark = pytest.mark.cluster

PROJECT = Path(__file__).parents[2]
DIGITS = PROJECT / "examples" / "digits"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def examples(page: Path) -> str:
    """The indented blocks of a page as one program."""
    blocks = re.findall(r"(?:^(?: {4}.*)?\n)+", page.read_text(encoding="utf-8"), re.MULTILINE)
    return "\n".join(textwrap.dedent(block) for block in blocks)


def test_the_examples_of_the_python_page_run(cluster: Cluster, tmp_path: Path) -> None:
    for name in ("digits.onnx", "digits.zip"):
        shutil.copy(DIGITS / name, tmp_path)
    environment = cluster.environment() | {"IDUNNO_CLUSTER": str(cluster.directory)}
    done = subprocess.run(
        [sys.executable, "-c", examples(PROJECT / "docs" / "guides" / "python-client.md")],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("<Cluster 1 node, scheduler n1>\nsuccess\n<Job "), done.stdout
    assert " success 1797/1797>" in done.stdout
    assert (tmp_path / "notes.txt").read_text() == "measured on Monday"


def test_the_examples_of_the_http_page_answer_what_stands_below_them(cluster: Cluster, tmp_path: Path) -> None:
    shutil.copy(DIGITS / "digits.onnx", tmp_path)
    with zipfile.ZipFile(DIGITS / "digits.zip") as archive:
        (tmp_path / "picture.png").write_bytes(archive.read("images/0000.png"))
    cluster.command("deploy", "digits", str(DIGITS / "digits.onnx"))
    (member,) = cluster.json("members")
    found = re.findall(r"^(curl .*)\n# (.*)$", examples(PROJECT / "docs" / "guides" / "http.md"), re.MULTILINE)
    assert len(found) == 4
    for command, expected in found:
        asked = command.replace("localhost:8000", member["http"])
        done = subprocess.run(
            ["bash", "-c", asked.replace("curl", "curl --silent --show-error", 1)],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        pattern = ".*".join(map(re.escape, expected.split("...")))
        answer = re.sub(r'("versions?":\[?"?)\d+', r"\g<1>1", done.stdout)  # the other page has deployed it, too
        assert re.fullmatch(pattern, answer), (done.stdout, done.stderr)
