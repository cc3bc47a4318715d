from __future__ import annotations

from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.hub.sources import Source, source_of, suggestion
from idunno.models.kinds.repositories import Choices


@pytest.mark.parametrize(
    ("text", "source"),
    [
        ("hf:org/na.me-1", Source("org/na.me-1")),
        ("hf:gpt2", Source("gpt2")),
        ("hf://org/name@refs/pr/3", Source("org/name", "refs/pr/3")),
        ("hf:org/name:Q8_0", Source("org/name", "", "Q8_0")),
        ("hf:org/name@v1.0:Q8_0", Source("org/name", "v1.0", "Q8_0")),
        ("hf:org/name:Q8_0@v1.0", Source("org/name", "v1.0", "Q8_0")),
        ("hf.co/org/name:latest", Source("org/name")),
        ("https://huggingface.co/org/name/?library=x#usage", Source("org/name")),
        ("https://huggingface.co/org/name/tree/refs%2Fpr%2F3", Source("org/name", "refs/pr/3")),
        ("org/name", None),
        ("https://huggingface.co.example/org/name", None),
        (Path("hf:org/name"), None),
    ],
)
def test_the_ways_to_name_a_repository(text, source):
    assert source_of(text) == source


@pytest.mark.parametrize(
    "text",
    [
        *("hf:", "hf:org/name@", "hf:a/b/c", "hf:../b", "hf:a/b@../../c", "hf:a/b@/etc", "hf:a--b/c", "hf:a/b\n"),
        *("hf:a/b:Q4_0@v:Q8_0", "hf://datasets/a/b", "https://huggingface.co/a/b/blob/main/b.gguf"),
    ],
)
def test_other_names_are_refused(text):
    with pytest.raises(InvalidArgument, match="write hf:"):
        source_of(text)


def test_a_quantisation_may_be_given_once():
    assert Source("a/b", "", "Q8_0").added_to(Choices("task")) == Choices("task", "Q8_0")
    with pytest.raises(InvalidArgument, match="choose one"):
        Source("a/b", "", "Q8_0").added_to(Choices(quantize="Q4_0"))


def test_what_exists_here_is_a_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hf:models").mkdir()
    (tmp_path / "models").mkdir()
    assert source_of("hf:models") is None
    assert suggestion("org/name").endswith("write hf:org/name")
    assert suggestion("models/name") == suggestion("name.onnx") == ""
