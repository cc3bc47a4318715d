"""Images of real engines from conda-forge, each with SmolLM2-135M-Instruct. They are built once."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

import gguf
import numpy as np
from huggingface_hub import snapshot_download

from tests.containers.engine import CACHE, Engine, program, python_image

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
FOLDER = CACHE.with_name("engines-1")
"""Raise its number when an image changes."""
_NEEDED = re.compile(
    r"bin/(llama-server|ollama)$|lib/(ollama/|lib(ggml|llama|mtmd|vulkan|ssl|crypto|stdc|gcc_s|[gi]?omp)[^/]*\.so)"
    r"|lib/libmkl_(rt|core|intel_lp64|gnu_thread|intel_thread|def|avx2|avx512)\."
).match

_LLAMA_SERVER = """
COPY engine /opt/engine
COPY smollm.gguf /
ENTRYPOINT ["/opt/engine/bin/llama-server", "--model", "/smollm.gguf", "--offline"]
EXPOSE 8080
"""
# As with `ollama pull`, it has no model when its port opens.
_OLLAMA = """
COPY engine /opt/engine
COPY smollm.gguf /
ENV PATH=/opt/engine/bin:$PATH OLLAMA_NO_CLOUD=1
RUN echo 'FROM /smollm.gguf' >/Modelfile
CMD (until ollama create smollm -f /Modelfile >/dev/null 2>&1; do sleep 0.2; done) & exec ollama serve
EXPOSE 11434
"""


def llama_server_image(engine: Engine) -> Path:
    return _archive(engine, "llama-server", "llama.cpp=*=cpu*", _LLAMA_SERVER)


def ollama_image(engine: Engine) -> Path:
    return _archive(engine, "ollama", "ollama=*=cpu*", _OLLAMA)


def _archive(engine: Engine, name: str, package: str, dockerfile: str) -> Path:
    """That of the image localhost/NAME."""
    if (archive := FOLDER / f"{name}.tar").exists():
        return archive
    FOLDER.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
        prefix, tag = Path(folder, "engine"), f"localhost/{name}"
        engine.run(program("micromamba"), "create", "--yes", "--channel", "conda-forge", "--prefix", prefix, package)
        for path in [path for path in prefix.rglob("*") if not path.is_dir()]:  # each deploy copies the image
            if not _NEEDED(path.relative_to(prefix).as_posix()):
                path.unlink()
        write_gguf(Path(folder, "smollm.gguf"))
        Path(folder, "Dockerfile").write_text(f"FROM {python_image()}{dockerfile}")
        engine.podman("build", "--quiet", "--pull-never", "--tag", tag, folder)
        return engine.save(tag, Path(folder, archive.name)).rename(archive)


def write_gguf(path: Path, repository: str = REPOSITORY) -> None:
    """The model, with weights of 8 bits."""
    folder = Path(snapshot_download(repository, allow_patterns=["*.json", "model.safetensors"]))
    config = json.loads((folder / "config.json").read_text())
    heads = {"q_proj": config["num_attention_heads"], "k_proj": config["num_key_value_heads"]}
    writer = gguf.GGUFWriter(path, "llama")
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(heads["q_proj"])
    writer.add_head_count_kv(heads["k_proj"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_Q8_0)
    _add_tokenizer(writer, folder)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    for name, weights in _tensors(folder / "model.safetensors").items():
        if count := heads.get(name.split(".")[-2]):  # llama.cpp rotates neighbours, not halves
            weights = weights.reshape(count, 2, -1, weights.shape[1]).swapaxes(1, 2).reshape(weights.shape)
        kind = gguf.GGMLQuantizationType.Q8_0 if weights.ndim == 2 else gguf.GGMLQuantizationType.F32
        writer.add_tensor(names.get_name(name, (".weight",)), gguf.quantize(weights, kind), raw_dtype=kind)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def _add_tokenizer(writer: gguf.GGUFWriter, folder: Path) -> None:
    tokenizer = json.loads((folder / "tokenizer.json").read_text())
    vocabulary, special = tokenizer["model"]["vocab"], {one["content"] for one in tokenizer["added_tokens"]}
    tokens = sorted(vocabulary, key=vocabulary.get)
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if one in special else gguf.TokenType.NORMAL for one in tokens])
    writer.add_add_bos_token(False)
    gguf.SpecialVocab(folder, load_merges=True).add_to_gguf(writer, quiet=True)


def _tensors(path: Path) -> dict[str, np.ndarray]:
    """Those of a safetensors file of bfloat16, which NumPy lacks."""
    content = path.read_bytes()
    start, tensors = 8 + int.from_bytes(content[:8], "little"), {}
    for name, about in json.loads(content[8:start]).items():
        if name != "__metadata__":
            first, last = about["data_offsets"]
            halves = np.frombuffer(content[start + first : start + last], np.uint16)
            tensors[name] = (halves.astype(np.uint32) << 16).view(np.float32).reshape(about["shape"])
    return tensors
