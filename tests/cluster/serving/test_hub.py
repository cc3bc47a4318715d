# A gated model from a hub on loopback, in a real cluster.
from __future__ import annotations

import json
import os
from pathlib import Path
from urllib.request import urlopen

import pytest
import tokenizers

from tests.cluster.harness import Cluster, files_with
from tests.cluster.serving.support import post
from tests.support.encoders import embedding_model
from tests.support.samples.hub import TOKEN, Hub
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.cluster


def files_of(folder):
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_gated_model_is_deployed_applied_and_exported_and_its_token_is_kept_nowhere(tmp_path, monkeypatch):

    # The worker's pip finds a wheel of the package that is installed here, and no dependency.
    package = {f"tokenizers/{name}": content for name, content in files_of(Path(tokenizers.__path__[0])).items()}
    wheel(tmp_path / "wheels", "tokenizers", tokenizers.__version__, "absent", more=package)
    for name in [name for name in os.environ if name.startswith(("HF_", "HUGGING", "TRANSFORMERS_", "PIP_"))]:
        monkeypatch.delenv(name)
    pip = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "wheels")}
    with Hub(tmp_path / "home") as hub:
        for name, value in (hub.variables | pip | {"HF_TOKEN": TOKEN}).items():
            monkeypatch.setenv(name, value)
        commit = hub.commit("org/tiny", files_of(embedding_model(tmp_path / "first")), access="gated")
        with Cluster(1) as cluster:
            said = cluster.command("deploy", "tiny", "hf:org/tiny", "--option", "max_length=8")
            assert f"hf:org/tiny@{commit}\ntask\n  feature-extraction" in cluster.look("models", "tiny")
            address = cluster.members()[0]["http"]
            with urlopen(f"http://{address}/models/tiny") as response:
                shown = json.load(response)
            assert (shown["source"], shown["endpoints"]) == (f"hf:org/tiny@{commit}", ["/v1/embeddings"])
            assert (
                len(post(address, "/v1/embeddings", {"model": "tiny", "input": "a cat"})["data"][0]["embedding"]) == 16
            )

            file, asked = tmp_path / "cluster.toml", len(hub.requests)
            for more in (("--models", str(tmp_path / "fetched")), ()):
                cluster.look("export", str(file), *more)
                assert "nothing to change" in cluster.look("apply", str(file))
            assert len(hub.requests) == asked
            assert file.read_text() == f'[models.tiny]\npath = "hf:org/tiny@{commit}"\noptions = {{max_length = "8"}}\n'

            file.write_text('[models.tiny]\npath = "hf:org/tiny"\noptions = {max_length = 8}')
            assert "nothing to change" in cluster.look("apply", str(file))
            hub.commit("org/tiny", files_of(embedding_model(tmp_path / "second", seed=1)))
            hub.requests.clear()
            assert "a new version from hf:org/tiny" in cluster.look("apply", str(file), "--dry-run")
            assert "model.safetensors" not in hub.asked_for()
            refused = cluster.run("apply", str(file))  # its vectors would not fit those that clients have stored
            assert (refused.returncode, "cosine" in refused.stderr, "--yes" in refused.stderr) == (1, True, True)
            assert cluster.json("models", "tiny")["version"] == 1

            assert files_with(TOKEN, cluster.directory, tmp_path) == []
            assert TOKEN not in said
