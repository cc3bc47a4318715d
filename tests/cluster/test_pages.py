# Runs the examples of the guides to the Python client and to HTTP, in order.
from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster
from tests.models.reader import blocks, follow, matches, shell

pytestmark = pytest.mark.cluster

PROJECT = Path(__file__).parents[2]
DIGITS = PROJECT / "examples" / "digits"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def test_the_examples_of_the_python_page_run(cluster: Cluster, tmp_path: Path) -> None:
    for name in ("digits.onnx", "digits.toml", "digits.zip", "seven.png"):
        shutil.copy(DIGITS / name, tmp_path)
    environment = cluster.environment() | {"IDUNNO_CLUSTER": str(cluster.directory)}
    done = subprocess.run(
        [sys.executable, "-c", "\n".join(blocks("guides/predictions.md", "From Python"))],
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


def test_the_http_examples_print_what_the_pages_show(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    shutil.copy(DIGITS / "seven.png", tmp_path)
    cluster.command("deploy", "digits", str(DIGITS / "digits.onnx"))
    cluster.command("deploy", "iris", "example:iris")
    (member,) = cluster.json("members")
    examples = "".join(blocks("guides/predictions.md", "Over HTTP") + blocks("integrations/other-servers.md"))
    found = re.findall(r"^(curl .*)\n# (.*)$", examples, re.MULTILINE)
    assert len(found) == 4
    for command, shown in found:
        output = shell(command, member["http"])
        output = re.sub(r'("versions?":\[?"?)\d+', r"\g<1>1", output)  # the other test deploys it too
        assert matches(shown, output), output


def test_the_streaming_guide_prints_what_it_shows(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("IDUNNO_CLUSTER", "IDUNNO_HOME"):
        monkeypatch.setenv(name, cluster.environment()[name])
    follow("reference/request-options.md", "Write a generator")
    command, curl, events, program = blocks("reference/request-options.md", "Read the stream")
    assert matches("..." + command.splitlines()[-1].removeprefix("# "), shell(command).splitlines()[-1])
    assert shell(curl, cluster.json("members")[0]["http"]) == events + "\n"
    exec(program)
    assert capsys.readouterr().out == "TO BE "


@pytest.mark.lengthy
def test_the_dataset_guide_scores_each_day_once(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("IDUNNO_CLUSTER", "IDUNNO_HOME"):
        monkeypatch.setenv(name, cluster.environment()[name])
    follow("guides/datasets.md", "Try it in the cluster's store")
    parts = {row["name"]: row["version"] for row in cluster.json("ls", "species/day")}
    assert parts == {f"species/day={day}/rows.csv.00000.parquet": 1 for day in (1, 2)}
