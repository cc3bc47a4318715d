"""A real computation through an injected driver: Mesa's lavapipe, which runs Vulkan on the CPU."""

import json
import shutil

import yaml

from tests.containers.drill.machines import FILES
from tests.containers.engine import CACHE, program
from tests.containers.engines.images import llama_server_image
from tests.containers.gpus.machine import CDI_FILE, cdi_mount, gpu_machine, post, printed_by, start_nodes

MESA = f"{FILES}/lavapipe"


def test_llama_server_computes_with_the_driver_that_the_cdi_file_lists(engine, tmp_path):
    if not (built := CACHE.with_name("lavapipe")).exists():
        create = ("create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", built)
        engine.run(program("micromamba"), *create, "--relocate-prefix", MESA, "mesa-lavapipe")
    with gpu_machine(tmp_path, cards=1) as machine:
        engine.run("cp", "-a", built, machine.files)
        shutil.copyfile(llama_server_image(engine), machine.files / "llama.tar")
        written = yaml.safe_load(machine.path(CDI_FILE).read_text())
        written["containerEdits"]["mounts"].append(cdi_mount(MESA, "ro"))
        written["containerEdits"]["env"].append(f"VK_DRIVER_FILES={MESA}/share/vulkan/icd.d")
        machine.path(CDI_FILE).write_text(yaml.safe_dump(written))
        start_nodes(machine, 1, cards_each=1)

        # llama.cpp takes a software device only by its number, and fails if `--device` is missing.
        options = ("--device", "gpu", "--task", "chat", "--env", "GGML_VK_VISIBLE_DEVICES=0")
        arguments = ("--device", "Vulkan0", "--gpu-layers", 1, "--ctx-size", 512, "--no-warmup", "--verbosity", 4)
        assert "is deployed" in printed_by(
            machine, "deploy", "llm", f"image:{FILES}/llama.tar", *options, "--", *arguments
        )
        messages = [{"role": "user", "content": "What is the capital of France?"}]
        asked = {"model": "llm", "messages": messages, "temperature": 0, "max_tokens": 8}
        assert "Paris" in post(machine, "/v1/chat/completions", json.dumps(asked))
        log = printed_by(machine, "logs", "--model", "llm")
        assert "llvmpipe" in log
        assert "offloaded 1/" in log
