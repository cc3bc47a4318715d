# Selects the files of a Whisper model, in CTranslate2's format or in that of transformers.
from __future__ import annotations

import re
from typing import Any, Final

from idunno.plugins.runtimes.interface import (
    SPEECH,
    Choices,
    Conversion,
    InvalidArgument,
    Kind,
    Repository,
    Selection,
    config_of,
)
from idunno.plugins.runtimes.registry import CONVERSION_PREFIX

REQUIREMENTS: Final = (
    "faster-whisper>=1.2.1,<1.3",  # load.py calls the steps below `transcribe`, which a minor release may change
    "ctranslate2>=4.9",
    "av>=18,<19",  # a node of 0.8.0 may load this model, and passes `av.open` an argument that 19 lacks
)
"""The conversion has the same, so that it shares the model's environment."""
TOKENIZER: Final = "tokenizer.json"
TOKENIZER_PARTS: Final = ("vocab.json", "merges.txt", "added_tokens.json")
WEIGHTS: Final = "model.safetensors"
INDEX: Final = "model.safetensors.index.json"
WAY_OUT: Final = (
    "deploy a Whisper model, such as hf:openai/whisper-small, or see `idunno docs hub-recipes` for other models"
)
_OTHER_SPEECH: Final = re.compile(r"ForCTC$|Speech2Text|SpeechToText|SpeechEncoderDecoder|^Moonshine|^Parakeet")


def select(repository: Repository, choices: Choices) -> Selection | None:
    config = config_of(repository)
    architectures = config.get("architectures")
    architecture = str(architectures[0]) if isinstance(architectures, list) and architectures else ""
    is_converted = "model.bin" in repository.sizes and "suppress_ids" in config
    if not is_converted and config.get("model_type") != "whisper":
        if SPEECH in (choices.task, repository.task) or _OTHER_SPEECH.search(architecture):
            what = architecture[:80] or "not in the format of transformers or CTranslate2"
            raise InvalidArgument(f"{repository.name} is {what}, and only Whisper is built in for speech: {WAY_OUT}")
        return None
    if architecture not in ("", "WhisperForConditionalGeneration"):
        raise InvalidArgument(f"{repository.name} is {architecture[:80]}, which does not transcribe: {WAY_OUT}")
    if choices.task not in ("", SPEECH):
        raise InvalidArgument(f"{repository.name} is a Whisper model, whose task is {SPEECH}: omit --task")
    if choices.quantize not in ("", "int8"):
        raise InvalidArgument(f"a Whisper model cannot be quantized to {choices.quantize[:20]}: use int8")
    choices.check_options("language")
    settings = {"compute_type": choices.quantize or "float32", "language": choices.options.get("language", "")}
    if is_converted:
        return Selection(_converted_files(repository), settings, REQUIREMENTS)
    if (
        language := config_of(repository, "generation_config.json").get("language")
    ) and "language" not in choices.options:
        raise InvalidArgument(
            f"{repository.name} is made for the language {str(language)[:40]!r}: add `--option language=CODE` with its "
            "code, such as de, or `--option language=` to detect that of each recording"
        )
    return _to_convert(repository, config, settings)


def _converted_files(repository: Repository) -> list[str]:
    if TOKENIZER not in repository.sizes:  # faster-whisper would download one, perhaps a wrong one
        raise InvalidArgument(
            f"{repository.name} has no {TOKENIZER}: deploy the model that it was converted from, or a folder with "
            f"that model's {TOKENIZER} added"
        )
    vocabulary = "vocabulary.txt" if "vocabulary.txt" in repository.sizes else "vocabulary.json"
    if vocabulary not in repository.sizes:
        raise InvalidArgument(f"{repository.name} has no {vocabulary}: convert the model again")
    return ["config.json", "model.bin", TOKENIZER, vocabulary]


def _to_convert(repository: Repository, config: dict[str, Any], settings: dict[str, str]) -> Selection:
    name, sizes = repository.name, repository.sizes
    usual = {"activation_function": "gelu", "max_source_positions": 1500, "max_target_positions": 448}
    for key, value in usual.items():
        if config.get(key, value) != value:
            raise InvalidArgument(f"{name} differs from Whisper, whose {key} is {value}: {WAY_OUT}")
    shards = None if WEIGHTS in sizes else config_of(repository, INDEX).get("weight_map")
    weights = [INDEX, *sorted(set(map(str, shards.values())))] if isinstance(shards, dict) else [WEIGHTS]
    tokenizer = [TOKENIZER] if TOKENIZER in sizes or TOKENIZER_PARTS[0] not in sizes else list(TOKENIZER_PARTS)
    if missing := [one for one in (*weights, *tokenizer) if one not in sizes]:
        raise InvalidArgument(
            f"{name} has no {missing[0][:80]}: load the model and its tokenizer with transformers, write both to a "
            "folder with save_pretrained, and deploy that"
        )
    files = ["config.json", *(one for one in ["generation_config.json"] if one in sizes), *weights, *tokenizer]
    why = "converting it to CTranslate2's format"
    conversion = Conversion(f"{CONVERSION_PREFIX}whisper.convert:convert", REQUIREMENTS, files, why)
    return Selection(files, settings, REQUIREMENTS, conversion=conversion)


KIND: Final = Kind("whisper", lambda path, api: None, "idunno.plugins.runtimes.whisper.load:load", select=select)
