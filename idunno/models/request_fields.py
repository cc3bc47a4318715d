"""Request fields of OpenAI and of other servers that would change a response, and are not applied.

Each table has a field's default values, which change nothing and so are accepted. Null and empty
values always are. Fields in no table are unknown, and are ignored.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, TypeAlias

from idunno.models.columns import listed
from idunno.models.openai import ApiError

Defaults: TypeAlias = Mapping[str, tuple[object, ...]]
_ZERO_FRACTION: Final = re.compile(r"(?<=\d)\.0+\Z")


def _fields(names: str, *defaults: object) -> dict[str, tuple[object, ...]]:
    return dict.fromkeys(names.split(), defaults)


_SAMPLERS: Final = ("penalties", "dry", "top_n_sigma", "top_k", "typ_p", "top_p", "min_p", "xtc", "temperature")
_DOCUMENTED_SAMPLERS: Final = [name for name in _SAMPLERS if name not in ("penalties", "top_n_sigma")]
"""The default according to llama.cpp's manual, from which clients have copied it."""
CONSTRAINTS: Final = {
    **_fields("grammar grammar_string json_schema regex regex_pattern ebnf lark_grammar structural_tag"),
    **_fields("guided_json guided_regex guided_choice guided_grammar structured_outputs guided_decoding"),
    "format": ("text",),
}
"""What llama.cpp, vLLM, SGLang, Ollama and others have in place of `response_format`."""
GENERATION: Final = {
    # OpenAI
    **_fields("logprobs echo", False),
    **_fields("audio web_search_options suffix functions"),
    "top_logprobs": (0,),
    "best_of": (1,),
    "function_call": ("none", "auto"),
    "modalities": (["text"],),
    "verbosity": ("medium",),
    # which tokens may be written, and where the text ends
    **_fields("max_output_tokens stop_token_ids stop_sequences stop_regex bad_words bad_words_ids allowed_token_ids"),
    **_fields("banned_strings banned_tokens custom_token_bans"),
    "logits_processors": (),
    "custom_logit_processor": (),
    **_fields("include_stop_str_in_output no_stop_trim ban_eos_token", False),
    **_fields("min_tokens min_new_tokens min_length n_indent", 0),
    "skip_special_tokens": (True,),
    "t_max_predict_ms": (0, -1),
    # sampling
    **_fields("top_a dry_multiplier smoothing_factor no_repeat_ngram_size epsilon_cutoff eta_cutoff", 0),
    **_fields("tfs tfs_z num_beams length_penalty guidance_scale", 1),
    "use_beam_search": (False,),
    "samplers": (list(_SAMPLERS), ";".join(_SAMPLERS), _DOCUMENTED_SAMPLERS),
    "adaptive_target": (-1,),
    **_fields("options sampling_params"),
    # the prompt
    **_fields("system instructions chat_template documents prompt_embeds negative_prompt lora lora_path"),
    "truncate_prompt_tokens": (-1,),  # a prompt that would be cut is refused anyway
    "add_generation_prompt": (True,),
    "continue_final_message": (False,),
    "reasoning": (False, {"enabled": False}, {"effort": "none"}),
    "thinking": (False, {"type": "disabled"}),
    # what the response has
    "prompt_logprobs": (),
    "n_probs": (0,),
}
SAMPLING: Final = {
    **_fields("top_k min_p typical_p mirostat logit_bias max_completion_tokens max_new_tokens n_predict"),
    **_fields("reasoning_effort chat_template_kwargs enable_thinking do_sample tool_choice"),
    **_fields("frequency_penalty presence_penalty", 0),
    **_fields("repeat_penalty repetition_penalty n", 1),
    "ignore_eos": (False,),
}
"""Applied below /v1, but not in the rows of predictions."""
ENCODING: Final = {
    **_fields("prompt_name input_type dimensions normalize normalized truncation_direction truncate_prompt_tokens"),
    **_fields("output_dimension truncation_side max_tokens_per_doc"),
    **_fields("truncate truncation", True),
}
"""The same for text encoders."""
PREFIXES: Final = _fields("instruction instruct prefix task task_type")
"""Other servers build a prefix from these, each by its own rule."""
EMBEDDING: Final = {
    **_fields("late_chunking return_multivector return_sparse", False),
    **_fields("output_dtype embedding_type embed_dtype", "float", "float32"),
    "embedding_types": (["float"],),
    "endianness": ("native", "little"),
    "add_special_tokens": (True,),
    "embd_normalize": (2,),
}
RERANKING: Final = {
    **_fields("prompt prompt_name"),
    "score_threshold": (0,),
    "rank_fields": (["text"],),
    "max_chunks_per_doc": (1,),
    "raw_scores": (False,),
    **_fields("use_activation activation", True),
}
TRANSCRIPTION: Final = {
    **_fields("include known_speaker_names known_speaker_references", [""]),
    **_fields("to_language hotwords initial_prompt prefix max_completion_tokens"),
    **_fields("translate diarize word_timestamps condition_on_previous_text", False),
    **_fields("offset_t clip_timestamps max_len no_repeat_ngram_size", 0),
    **_fields("beam_size best_of repetition_penalty", 1, -1),
    "chunking_strategy": ("auto",),
    "task": ("transcribe",),
    "suppress_tokens": (-1, [-1], ["-1"]),
}


def is_empty(value: object) -> bool:
    """Clients send a group of options that are all unset as an object of nulls."""
    parts = value.values() if isinstance(value, dict) else [value]
    return all(part in (None, "", [], {}) for part in parts)


def changed(body: Mapping[str, Any], fields: Defaults) -> list[str]:
    """Those of `fields` that have another value than a default. A form spells the parts of an
    object as `name[part]`."""
    given = ((str(name).partition("[")[0], value) for name, value in body.items())
    return [name for name, value in given if name in fields and not _is_default(value, fields[name])]


def refuse(body: Mapping[str, Any], fields: Defaults, model: str, advice: str = "omit it") -> None:
    """Raises ApiError if one of `fields` would change the response of such a `model`."""
    if names := changed(body, fields):
        raise ApiError(
            f"{names[0]} is not supported for {model}: {advice}", param=names[0], code="unsupported_parameter"
        )


def ignored_note(rows: Iterable[object], fields: Defaults, parameters: Collection[str]) -> str:
    """For such fields beside the input of a prediction, where they are unused columns."""
    beside = (row for row in rows if isinstance(row, dict) and len(row.keys() - parameters) > 1)
    names = sorted({name for row in beside for name in changed(row, fields) if name not in parameters})
    if not names:
        return ""
    return f"ignored the field {listed(names)}: the model takes {listed(list(parameters), 20) or 'no parameters'}"


def _is_default(value: object, defaults: tuple[object, ...]) -> bool:
    if isinstance(value, str):  # a form has only text
        text = _ZERO_FRACTION.sub("", value.lower())
        return not text or any(text in _spellings(one) for one in defaults)
    # `logprobs: 0` asks for those of the chosen tokens, so 0 is not false.
    return is_empty(value) or any(value == one and (type(value) is bool) == (type(one) is bool) for one in defaults)


def _spellings(default: object) -> tuple[str, ...]:
    if isinstance(default, bool):
        return json.dumps(default), str(int(default))
    return (default if isinstance(default, str) else json.dumps(default),)
