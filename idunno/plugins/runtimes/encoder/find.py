# Selects the files of a text encoder from a repository, and decides what it is served as.
#
# Rule 1: the task comes from the user, else from the repository's files. The hub's tag is often
#         wrong, and a folder has none. No task is a default.
# Rule 2: pooling is never guessed.
# Rule 3: PyTorch is the last resort: first the safetensors of a BERT, then an ONNX file that the
#         repository has, and only then an export.
from __future__ import annotations

import re
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.plugins.runtimes.encoder import modules, transformer
from idunno.plugins.runtimes.encoder.settings import (
    ANSWERS,
    CLASSIFICATION,
    EMBEDDINGS,
    ENTITIES,
    HEADS,
    OWN_POOLING,
    RANKING,
    ZERO_SHOT,
    Count,
    Embedding,
    Layer,
    Settings,
    Tokenization,
    checked,
    read,
)
from idunno.plugins.runtimes.encoder.transformer import Config
from idunno.plugins.runtimes.export import plans
from idunno.plugins.runtimes.interface import Choices, InvalidArgument, Kind, Repository, Selection

REQUIREMENTS: Final = ("tokenizers>=0.21,<1", "--no-deps")
"""numpy and onnxruntime are the node's. tokenizers needs its 15 dependencies only to download.
Its release 1.0 returns no offsets and no words of tokens, which entities and answers need."""
ALIASES: Final = {
    "embeddings": EMBEDDINGS,
    "sentence-similarity": EMBEDDINGS,
    "rerank": RANKING,
    "sentiment-analysis": CLASSIFICATION,
    "zero-shot": ZERO_SHOT,
    "ner": ENTITIES,
}
ONNX_FILES: Final = ("onnx/model.onnx", "model.onnx")
"""Quantised files have other names."""
WINDOW_TOKENS: Final = 384
"""Question answering reads so many at a time, as the pipeline of transformers does."""
_OPTIONS: Final = {EMBEDDINGS: ("pooling", "normalize"), CLASSIFICATION: ("pairs",)}
_CLASSES: Final = {
    "sequence": "ForSequenceClassification",
    "token": "ForTokenClassification",
    "span": "ForQuestionAnswering",
}
_GENERATORS: Final = ("ForCausalLM", "LMHeadModel", "ForConditionalGeneration")
_MEDIA: Final = re.compile("speech|audio|image|video")
_TOKENIZER_FILES: Final = ("tokenizer.json", "tokenizer_config.json", "vocab.txt", "vocab.json", "spiece.model")


class _Options(msgspec.Struct):
    max_length: Count | None = None
    export: bool = False
    pooling: str = ""
    normalize: bool = False
    pairs: bool = False


def select(repository: Repository, choices: Choices) -> Selection | None:
    task = ALIASES.get(choices.task, choices.task)
    if task == EMBEDDINGS and (config := read(repository, "config.json", Config)).model_type in plans.TWO_SIDED:
        return _text_side(repository, config, choices)
    if (task and task not in HEADS) or not _is_text_model(repository):
        return None
    stack = modules.modules_of(repository)
    folder = stack[0].folder if stack else ""
    config, model = read(repository, f"{folder}config.json", Config), modules.model_of(repository)
    if not (task or stack or "pooling" in choices.options) and config.is_for(*_GENERATORS):
        return None
    notes: list[str] = []
    task = task or (EMBEDDINGS if "pooling" in choices.options else _task(repository, config, model, notes))
    if task == EMBEDDINGS and not (stack or choices.task or _is_encoder(repository, config, choices)):
        return None
    options = _options(repository, config, choices, "export", *_OPTIONS.get(task, ()))
    stated = modules.transformer_of(repository, folder)
    tokenization = transformer.tokenization_of(repository, folder, config, options.max_length or stated.max_seq_length)
    if task == ANSWERS and not options.max_length:
        tokenization = replace(tokenization, tokens_max=min(tokenization.tokens_max, WINDOW_TOKENS))
    prompts = {name: text or "" for name, text in model.prompts.items()}
    settings = Settings(
        task,
        replace(tokenization, lower_case=stated.do_lower_case),
        (),
        prompts=prompts,
        default_prompt=prompts.get(model.default_prompt_name or "", ""),
        takes_pairs=options.pairs,
        hidden_size=config.hidden_size or config.d_model or config.dim or 0,
    )
    if tokenization.tokens_max > transformer.TOKENS_QUICK:
        notes.append(
            f"it reads up to {tokenization.tokens_max:,} tokens. On few cores, so long a text can take minutes, and "
            f"exceed the default timeout: `--option max_length={transformer.TOKENS_QUICK}` prevents that"
        )
    if task == EMBEDDINGS:
        settings = replace(settings, embedding=_embedding(repository, stack, model, options))
    else:
        _check_head(repository, task, config, stack)
        settings = replace(settings, labels=config.labels, activation=_activation(repository, task, config, model))
    return _with_weights(repository, folder, settings, choices.quantize, options.export, notes)


def _options(repository: Repository, config: Config, choices: Choices, *known: str) -> _Options:
    choices.check_options("max_length", *known)
    options = checked(choices.options, _Options, "--option")
    if options.max_length and options.max_length > (most := min(config.positions or 1 << 30, transformer.TOKENS_MAX)):
        raise InvalidArgument(f"max_length can be at most {most:,} for {repository.name}")
    return options


def _text_side(repository: Repository, whole: Config, choices: Choices) -> Selection:
    """Of a model such as CLIP."""
    stated = checked(repository.json("config.json").get("text_config") or {}, Config, "text_config of config.json")
    config = Config(max_position_embeddings=stated.positions or plans.TWO_SIDED[whole.model_type])
    options = _options(repository, config, choices, "normalize")
    if choices.quantize:
        raise InvalidArgument(f"{repository.name} is served only in float32: omit `--quantize`")
    tokenization = Tokenization(plans.TOKENIZER, options.max_length or config.positions)
    embedding = Embedding((OWN_POOLING,), layers=(Layer(),) if options.normalize else ())
    settings = Settings(EMBEDDINGS, tokenization, (plans.GRAPH,), embedding=embedding)
    files, conversion = plans.text_side_export(repository)
    note = "it embeds texts. For images in the same space, deploy it under another name without `--task`"
    return Selection(files, msgspec.to_builtins(settings), REQUIREMENTS, [note], conversion)


def _is_text_model(repository: Repository) -> bool:
    names = repository.sizes
    if any(name.endswith(".gguf") for name in names) and not any(
        name.endswith((".safetensors", ".bin", ".onnx")) for name in names
    ):
        return False
    has_tokenizer = any(name in names for name in _TOKENIZER_FILES)
    takes_media = "preprocessor_config.json" in names or "processor_config.json" in names
    return modules.NAME in names or ("config.json" in names and has_tokenizer and not takes_media)


def _is_encoder(repository: Repository, config: Config, choices: Choices) -> bool:
    """Whether a model without modules.json and without a head gives vectors. Models for speech and
    translation have a tokenizer too, and a class that ends in "Model"."""
    if config.model_type in plans.TEXT_TYPES[HEADS[EMBEDDINGS]]:
        return True
    if not (config.hidden_size or config.d_model or config.dim or config.n_embd):
        return False
    if ALIASES.get(repository.task, repository.task) in (EMBEDDINGS, "fill-mask"):
        return True
    return "pooling" in choices.options and not _MEDIA.search(repository.task)


def _task(repository: Repository, config: Config, model: modules.Model, notes: list[str]) -> str:
    if modules.NAME in repository.sizes and model.model_type != "CrossEncoder":
        return EMBEDDINGS
    if config.is_for(_CLASSES["token"]):
        return ENTITIES
    if config.is_for(_CLASSES["span"]):
        return ANSWERS
    if model.model_type == "CrossEncoder" or config.is_for(_CLASSES["sequence"]):
        if any(label.lower().startswith("entail") for label in config.labels):
            return ZERO_SHOT
        is_declared = model.model_type == "CrossEncoder" or bool(_cross_encoder_activation(config))
        if len(config.labels) == 1 and is_declared:
            return RANKING
        if config.labels == ("LABEL_0",):
            notes.append(f"it has one unnamed score, so it is served as a reranker; else add --task {CLASSIFICATION}")
            return RANKING
        return CLASSIFICATION
    if heads := [name for name in config.architectures or () if not name.endswith(("Model", "MaskedLM", "Training"))]:
        raise InvalidArgument(
            f"{repository.name} is a {heads[0][:80]}, and the tasks of text encoders are {', '.join(HEADS)}: {modules.BY_CODE}"
        )
    return EMBEDDINGS


def _embedding(
    repository: Repository, stack: list[modules.Module], model: modules.Model, options: _Options
) -> Embedding:
    if stack and model.model_type != "CrossEncoder":
        if options.pooling:
            raise InvalidArgument(f"{modules.NAME} of {repository.name} says how it pools: omit the option pooling")
        embedding = modules.embedding_of(repository, stack, model)
    elif options.pooling in modules.POOLINGS:
        embedding = Embedding((options.pooling,))
    elif options.pooling:
        raise InvalidArgument(f"pooling is one of {', '.join(modules.POOLINGS)}, not {options.pooling[:40]!r}")
    else:
        raise InvalidArgument(
            f"{repository.name} has no {modules.NAME} that says how tokens become one vector: look it up in its model "
            "card, and add `--option pooling=mean` or `pooling=cls`, and `--option normalize=true` for unit vectors"
        )
    return replace(embedding, layers=(*embedding.layers, Layer())) if options.normalize else embedding


def _check_head(repository: Repository, task: str, config: Config, stack: list[modules.Module]) -> None:
    name, labels, head = repository.name, config.labels, _CLASSES[HEADS[task]]
    if not config.is_for(head):
        found = ", ".join(config.architectures or ["not stated"])[:80]
        raise InvalidArgument(
            f"{task} needs a model of a class *{head}, and that of {name} is {found}: {modules.BY_CODE}"
        )
    if stack[1:]:
        raise InvalidArgument(
            f"{name} has the module {stack[1].kind[:80]}, which {task} does not apply: {modules.BY_CODE}"
        )
    if task == RANKING and len(labels) != 1:
        raise InvalidArgument(
            f"a reranker has one score, and {name} has {len(labels)}: use --task {CLASSIFICATION} --option pairs=true"
        )
    if task == ZERO_SHOT and (len(labels) < 2 or not any(label.lower().startswith("entail") for label in labels)):
        raise InvalidArgument(f"{ZERO_SHOT} needs a model with the label entailment, and {name} has none")


def _cross_encoder_activation(config: Config) -> str | None:
    return config.sentence_transformers.get("activation_fn") or config.sbert_ce_default_activation_function


def _activation(repository: Repository, task: str, config: Config, model: modules.Model) -> str:
    if task == RANKING:
        path = model.activation_fn or _cross_encoder_activation(config)
        return modules.activation_of(repository, path) if path else "Sigmoid"
    if config.problem_type == "regression":
        return "Identity"
    return "Sigmoid" if config.problem_type == "multi_label_classification" or len(config.labels) == 1 else "Softmax"


def _with_weights(
    repository: Repository, folder: str, settings: Settings, quantize: str, must_export: bool, notes: list[str]
) -> Selection:
    tokenization, conversion = settings.tokenization, None
    is_readable = bool(tokenization.file) and not must_export
    bert = transformer.bert_of(repository, folder) if is_readable else None
    onnx = next((folder + name for name in ONNX_FILES if folder + name in repository.sizes), "")
    if bert is not None and (files := transformer.safetensors_of(repository, folder)):
        settings = replace(settings, weights=tuple(files), bert=bert, is_int8=bool(quantize))
        files = [*files, tokenization.file]
    elif is_readable and onnx:
        settings = replace(settings, weights=(onnx,))
        files = [name for name in repository.sizes if name.startswith((f"{onnx}_data", f"{onnx}.data"))]
        files += [onnx, tokenization.file]
        notes.append(f"it runs from the repository's {onnx}")
    else:
        files, conversion = plans.text_export(repository, HEADS[settings.task], folder)
        settings = replace(settings, weights=(plans.GRAPH,), tokenization=replace(tokenization, file=plans.TOKENIZER))
    if quantize not in ("", "int8"):
        raise InvalidArgument(f"a text encoder can be quantised to int8, not to {quantize[:40]!r}")
    if quantize and settings.bert is None:
        raise InvalidArgument(f"int8 is for the safetensors of {', '.join(transformer.BERTS)}: omit --quantize")
    files += [layer.weights for layer in settings.embedding.layers if layer.weights]
    return Selection(files, msgspec.to_builtins(settings), REQUIREMENTS, notes, conversion)


KIND: Final = Kind("encoder", lambda path, api: None, "idunno.plugins.runtimes.encoder.load:load", select=select)
