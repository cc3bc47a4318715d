"""The guide's commands for Ollama, on a mock card. A local model stands in for each download."""

import json
import re
import shlex

from tests.cluster.harness import TOP
from tests.containers.drill.machines import FILES
from tests.containers.engines.images import ollama_image
from tests.containers.gpus.machine import FIRST_HTTP_PORT, gpu_machine, post, printed_by, start_nodes

DOCKERFILE = """FROM localhost/ollama
COPY ollama /bin/ollama
RUN chmod +x /bin/ollama
ENV PATH=/bin:/usr/bin OLLAMA_HOST=0.0.0.0:11434
ENTRYPOINT ["/bin/ollama"]
CMD ["serve"]
"""
OLLAMA = """#!/bin/sh
[ "$1" = pull ] || exec /opt/engine/bin/ollama "$@"
[ "$2" != misspelled ] || { echo "pull model manifest: file does not exist"; exit 1; }
sleep 3
exec /opt/engine/bin/ollama create "$2" -f /Modelfile
"""
MODEL = "qwen3:8b"


def guide(model):
    """The words of `config` and `deploy`."""
    block = re.search(r"### Ollama\s+```sh\n(.*?)```", (TOP / "docs/guides/gpus.md").read_text(), re.DOTALL)[1]
    block = re.sub(r"image:\S+", f"image:{FILES}/ollama.tar", block).replace("\\\n", "").replace(MODEL, model)
    return [shlex.split(line)[1:] for line in block.splitlines()]


def answering(machine):
    asked = {"model": "llm", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2}
    assert json.loads(post(machine, "/v1/chat/completions", json.dumps(asked)))["choices"]
    return [
        one["name"]
        for one in json.loads(machine.sudo("curl", "-s", f"http://127.0.0.1:{FIRST_HTTP_PORT}/web/llm/api/ps"))[
            "models"
        ]
    ]


def test_no_redeploy_serves_the_former_model(engine, tmp_path):
    engine.podman("load", "--quiet", "--input", ollama_image(engine))
    image = engine.build("like-ollamas", DOCKERFILE, {"ollama": OLLAMA})
    with gpu_machine(tmp_path, cards=1) as machine:
        engine.save(image, machine.files / "ollama.tar").chmod(0o644)
        start_nodes(machine, 1, cards_each=1)
        config, deploy = guide(MODEL)
        machine.idunno(*config)
        assert f"serves the model {MODEL}" in printed_by(machine, *deploy)
        assert answering(machine) == [MODEL]

        _, other = guide("other:1b")
        without_option = [word for word in other if word not in ("--option", "model=other:1b")]
        for more in ((), ("--reset-options",)):
            assert "--option model=NAME" in printed_by(machine, *without_option, *more)
        assert "file does not exist" in printed_by(machine, *guide("misspelled")[1])
        assert "is deployed" in printed_by(machine, *other)
        assert answering(machine) == ["other:1b"]
