# Selects one model among the GGUF files of a repository (docs/reference/chat-models.md).
#
# Rule 1: a choice among several quantisations is announced.
# Rule 2: files on this machine are checked before they are uploaded. Those of the hub can be
#         checked only by the worker that loads them.
from __future__ import annotations

import re
from collections import defaultdict
from pathlib import PurePosixPath
from typing import Final

from idunno.plugins.runtimes.gguf import sizes
from idunno.plugins.runtimes.gguf.header import generator_header
from idunno.plugins.runtimes.interface import CONFIG, Choices, InvalidArgument, Kind, Repository, Selection, listed

TASK: Final = "text-generation"
ENGINE: Final = "xllamacpp~=2026.10.11549"
"""Its parameters are those of llama.cpp, which change from month to month."""
PREFERRED: Final = (
    *("Q4_K_M", "Q4_K_S", "Q4_K", "Q4_0", "MXFP4"),
    *("Q5_K_M", "Q5_K_S", "Q6_K", "Q8_0", "F16", "BF16", "F32", "Q4_K_XL"),
)
"""The default is the first that a repository has."""
_TEXT_TASKS: Final = ("", TASK, "text2text-generation", "conversational", "image-text-to-text", "any-to-any")
_OTHER_WEIGHTS: Final = (".safetensors", ".onnx", ".bin")
_PART: Final = re.compile(r"-(\d{5})-of-(\d{5})$")
_QUANTISATION: Final = re.compile(
    r"(?<![A-Z0-9])(?:[IT]?Q\d(?:_[A-Z0-9]{1,3}(?![A-Z0-9]))+|B?FP?(?:16|32)|MXFP4)(?![A-Z0-9])"
)
_COMPANION: Final = re.compile(r"mmproj|imatrix|^ggml-vocab-", re.IGNORECASE)
"""Projectors for images, importance matrices and bare vocabularies. A model that was quantised with
such a matrix may have "imatrix" in its name, beside its quantisation."""
_DRAFT: Final = re.compile(r"(^|/)(mtp|eagle3|dflash|dspark)-[^/]*$", re.IGNORECASE)
"""Draft heads for speculative decoding. Whole models that include one have "MTP" later in their
names."""


def select(repository: Repository, choices: Choices) -> Selection | None:
    files = sorted(name for name in repository.sizes if name.lower().endswith(".gguf"))
    if not files or not _is_meant(repository, choices):
        return None
    if (choices.task or repository.task) not in _TEXT_TASKS:
        raise InvalidArgument(
            f"GGUF files are served only for {TASK}, not for {(choices.task or repository.task)[:40]}: deploy the "
            f"model's original repository, or pass --task {TASK}"
        )
    choices.check_options(*sizes.OPTIONS)
    settings = {name: sizes.option(name, text) for name, text in choices.options.items()}
    wanted = _PART.sub("", re.sub(r"\.gguf$", "", choices.quantize, flags=re.IGNORECASE))
    models = {
        name: parts for name, parts in _models(files).items() if not _DRAFT.search(name) or _is_named(name, wanted)
    }
    if not models:
        raise InvalidArgument(f"{repository.name} has no model, only {listed(files)}: deploy the model's GGUF file")
    name = _choose(list(models), wanted, repository.name)
    parts, notes = models[name], []
    if (split := _PART.search(parts[0][:-5])) and int(split[2]) != len(parts):
        raise InvalidArgument(f"{name} has {int(split[2])} parts, not {len(parts)}: deploy a folder with all of them")
    if len(parts) < len(files) and not choices.quantize:
        size = sum(repository.sizes[part] for part in parts)
        notes.append(f"chose {parts[0]} ({size / 1e9:.1f} GB) of {_labels(list(models))}: see --quantize")
    if repository.folder is not None:
        header = generator_header([repository.folder / part for part in parts])
        sizes.choose(header, 0, settings)
        if not header.template:
            notes.append("the model has no chat template, so it serves /v1/completions but not /v1/chat/completions")
    return Selection(parts, {**settings, "parts": parts}, [ENGINE], notes)


def _is_meant(repository: Repository, choices: Choices) -> bool:
    """An encoder's repository may have a GGUF file beside its own weights."""
    if choices.task == TASK or not any(name.endswith(_OTHER_WEIGHTS) for name in repository.sizes):
        return True
    if choices.task or "modules.json" in repository.sizes:
        return False
    config = repository.json(CONFIG)
    architectures = str(config.get("architectures", "")) if isinstance(config, dict) else ""
    return repository.task == TASK or not config or "ForCausalLM" in architectures or "LMHead" in architectures


def _models(files: list[str]) -> dict[str, list[str]]:
    """The parts of each model, by its path without the part's number and the suffix."""
    models = defaultdict(list)
    for file in files:
        stem = PurePosixPath(file).stem
        if not _COMPANION.search(stem) or ("mmproj" not in stem.lower() and _QUANTISATION.search(stem.upper())):
            models[_PART.sub("", file[:-5])].append(file)
    # Some repositories have the same model whole and in parts.
    return {name: [part for part in parts if part[:-5] == name] or parts for name, parts in models.items()}


def _choose(models: list[str], wanted: str, where: str) -> str:
    if wanted:
        found = [name for name in models if _is_named(name, wanted)] or _tagged(models, wanted)
        if not found:
            raise InvalidArgument(f"{where} has no quantisation {wanted[:80]}: it has {_labels(models)}")
    else:
        best = next((label for label in PREFERRED if label in map(_label, models)), "")
        found = [name for name in models if _label(name) == best] or models
    # Unsloth has its dynamic variant of a quantisation beside the plain one.
    found = [name for name in found if "-UD-" not in name or name.replace("-UD-", "-") not in found]
    if len(found) > 1:
        raise InvalidArgument(f"{where} has several models: choose one of {listed(found, 30)} with --quantize")
    return found[0]


def _is_named(model: str, wanted: str) -> bool:
    return wanted in (model, PurePosixPath(model).name)


def _tagged(models: list[str], tag: str) -> list[str]:
    """A tag is a quantisation, and may have more of the name around it, as in UD-Q4_K_XL."""
    found = [name for name in models if _label(name) == _label(tag)]
    has_tag = re.compile(rf"(?<![A-Z0-9]){re.escape(tag)}(?![A-Z0-9])", re.IGNORECASE).search
    return found if _QUANTISATION.fullmatch(tag.upper()) else list(filter(has_tag, found))


def _label(model: str) -> str:
    """Its quantisation, or else its name."""
    found: list[str] = _QUANTISATION.findall(model.upper())
    return re.sub(r"^(B?)FP", r"\1F", found[-1]) if found else model


def _labels(models: list[str]) -> str:
    return listed(sorted(set(map(_label, models))), 40)


KIND: Final = Kind(
    "gguf",
    lambda path, api: None,
    "idunno.plugins.runtimes.gguf.load:load",
    select=select,
    listens=True,
    one_process=True,
)
