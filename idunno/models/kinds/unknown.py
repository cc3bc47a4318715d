# Workarounds for a file or a repository that no kind recognises.
from __future__ import annotations

from pathlib import Path
from typing import Final

from idunno.models.findings import Gain, Refusal
from idunno.models.kinds.repositories import CONFIG, Choices, Repository, config_of

BY_CODE: Final = "put a model.py with load(folder) and predict(batch) beside it, and deploy the folder"
_WEIGHTS: Final = f"it holds weights but no model code: {BY_CODE}"
_HUGGING_FACE: Final = f"deploy the whole folder that save_pretrained has written, with its {CONFIG}; or {BY_CODE}"
_OWN_CODE: Final = "serve it with a model.py that loads it (`idunno docs hub-recipes`)"
TASKS: Final = (
    *("feature-extraction", "text-ranking", "text-classification", "token-classification"),
    *("zero-shot-classification", "image-classification", "text-generation", "automatic-speech-recognition"),
    *("question-answering", "image-feature-extraction"),
)
_OWN_SERVER: Final = "run it in a server of your own, such as vLLM or `transformers serve` (`idunno docs hub-recipes`)"
_LANGUAGE_MODELS: Final = ("ForCausalLM", "LMHeadModel")
WORKAROUNDS: Final = {
    ".py": "a model's module is called model.py, and has a function predict(batch)",
    ".safetensors": _HUGGING_FACE,
    ".bin": _HUGGING_FACE,
    ".ckpt": _WEIGHTS,
    ".tflite": "export it with `python -m tf2onnx.convert --tflite FILE --output model.onnx`",
    ".cbm": "it does not begin as a model of CatBoost does: save it again with model.save_model",
    ".ipynb": "save the model in the notebook, and deploy that file",
    **dict.fromkeys((".zip", ".tar", ".gz", ".tgz"), "extract it, and deploy the folder"),
}
"""Advice for a file of no known kind, by its suffix."""


class NoSingleModel(Refusal):
    """A path has no model of a known kind, or several."""


def needs_own_server(why: str) -> Refusal:
    """For files that no kind serves, but that could run in a container with their own server."""
    return Refusal.outside_container(Gain.OWN_SERVER, why)


def refusal(path: Path) -> str:
    from idunno.models.kinds.contents import is_misnamed, true_suffix  # too heavy for a starting node

    if not path.is_dir():
        if is_misnamed(path):
            return f"{path} is served only under its format's suffix: rename it to {path.stem}{true_suffix(path)}"
        how = WORKAROUNDS.get(path.suffix.lower(), f"use a format that `idunno docs models` lists, or {BY_CODE}")
        return f"{path} is not a model of a known kind: {how}"
    if path.name.startswith("models--") and (path / "snapshots").is_dir():
        name = path.name.removeprefix("models--").replace("--", "/")
        return f"{path} is the hub's cache of a model: deploy hf:{name}, or a folder in its snapshots/"
    names = sorted(one.name for one in path.iterdir() if not one.name.startswith("."))
    for suffix, how in WORKAROUNDS.items():
        for name in names:
            if name.lower().endswith(suffix):
                return f"{path} has no model of a known kind, only {name}: {how}"
    return f"{path} has no model of a known kind: give a folder with a model.onnx or a model.py, or the model's file"


def incomplete(repository: Repository) -> str:
    """Why its configuration and weights are not the whole model, with the way out; "" if they are.
    Raises InvalidArgument."""
    if "adapter_config.json" in repository.sizes:
        return (
            "it is an adapter, such as LoRA: merge it into its base model with PEFT's merge_and_unload(), and deploy "
            "the folder that save_pretrained then writes"
        )
    if any(config_of(repository, name).get("auto_map") for name in (CONFIG, "tokenizer_config.json")):
        return (
            f"it needs the repository's own code (auto_map), which idunno never runs: read that code, and {_OWN_CODE}"
        )
    return ""


def unsupported(repository: Repository, choices: Choices) -> str:
    """Why no kind has selected it, with the way out; "" if it does not look like a model of the
    hub. Raises InvalidArgument."""
    if "model_index.json" in repository.sizes:
        return f"it is a pipeline of diffusers, and image generation is not built in: {_OWN_CODE}"
    config, task = config_of(repository), choices.task or repository.task
    names = config.get("architectures")
    architecture = str((names[0] if isinstance(names, list) and names else "") or config.get("model_type", ""))[:80]
    if architecture.endswith(_LANGUAGE_MODELS) and "adapter_config.json" not in repository.sizes:
        return (
            f"language models are served from GGUF files, and it has none ({architecture}): name a GGUF repository of "
            f"it, as in hf:ORG/NAME-GGUF:Q4_K_M (its page on the hub lists them as quantizations), or {_OWN_SERVER}"
        )
    if why := incomplete(repository):
        return why
    if not architecture:
        return ""
    if choices.task and choices.task not in TASKS:
        return f"the task {choices.task[:80]} is not one of {', '.join(TASKS)}"
    return (
        f"{architecture}{task and f' for {task[:80]}'} is not among the models that `idunno docs hugging-face` lists: "
        f"{_OWN_CODE}"
    )
