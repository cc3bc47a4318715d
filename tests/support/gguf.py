# A tiny language model with seeded random weights, as a GGUF file. It writes lower-case letters and
# spaces, and never ends by itself; `logit_bias` with `token(...)` makes it write anything else.
from __future__ import annotations

import string
from pathlib import Path

import gguf
import numpy as np

TEMPLATE = (
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
TOOL_TEMPLATE = """{%- if tools %}<|im_start|>system
{% for t in tools %}{{ t | tojson }}
{% endfor %}<|im_end|>
{% endif %}
{%- for m in messages %}<|im_start|>{{ m.role }}
{{ m.content or "" }}{% for c in m.tool_calls or [] %}<tool_call>
{"name": "{{ c.function.name }}", "arguments": {{ c.function.arguments | tojson }}}
</tool_call>{% endfor %}<|im_end|>
{% endfor %}
{%- if add_generation_prompt %}<|im_start|>assistant
{% endif %}"""
SPECIAL = ("<|endoftext|>", "<|im_start|>", "<|im_end|>")
END = 2
"""The token that ends a response."""
CALL, CALL_TEXT = 260, '<tool_call>\n{"name": "weather", "arguments": {"city": "Oslo"}}\n</tool_call>'
"""One token that is a whole tool call."""
WIDTH, HEADS = 32, 2


def token(character: str) -> int:
    """Each byte is a token."""
    return len(SPECIAL) + ord(character)


def _byte_symbols() -> list[str]:
    """As byte-level BPE spells them."""
    plain = {*range(33, 127), *range(161, 173), *range(174, 256)}
    others = [byte for byte in range(256) if byte not in plain]
    return [chr(byte if byte in plain else 256 + others.index(byte)) for byte in range(256)]


def write_gguf(
    path: Path,
    *,
    template: str = TEMPLATE,
    context: int = 512,
    architecture: str = "llama",
    fields: dict[str, int | str] | None = None,
    parts: int = 1,
    layers: int = 1,
) -> Path:
    """`fields`: further metadata. With `parts`, the files get numbers, as llama.cpp splits them."""
    path.parent.mkdir(parents=True, exist_ok=True)
    rng, symbols = np.random.default_rng(0), _byte_symbols()
    tokens = [*SPECIAL, *symbols, "ĀĀ", "".join(symbols[byte] for byte in CALL_TEXT.encode())]
    shapes = {"token_embd": (len(tokens), WIDTH), "output_norm": (WIDTH,), "output": (len(tokens), WIDTH)}
    for layer in range(layers):
        matrices = ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down")
        shapes |= {f"blk.{layer}.{name}": (WIDTH, WIDTH) for name in matrices}
        shapes |= {f"blk.{layer}.{name}": (WIDTH,) for name in ("attn_norm", "ffn_norm")}
    weights = {name: rng.normal(0, 0.3, shape) if shape[1:] else np.ones(shape) for name, shape in shapes.items()}
    # The first feature is the same for all tokens, and so acts as a bias.
    weights["token_embd"] *= 10
    weights["token_embd"][:, 0] = 4.0
    for name in weights:
        if name.endswith(("attn_output", "ffn_down")):
            weights[name][0] = 0.0
    weights["output"][:, 0] = -20.0
    weights["output"][[token(one) for one in string.ascii_lowercase + " "], 0] = 0.0

    writer = gguf.GGUFWriter(path, architecture, split_max_tensors=-(-len(shapes) // parts) if parts > 1 else 0)
    writer.add_block_count(layers)
    writer.add_context_length(context)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_head_count(HEADS)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("gpt-2")
    writer.add_token_list(tokens)
    writer.add_token_types([3 if one in SPECIAL else 1 for one in tokens])
    writer.add_token_merges(["Ā Ā"])  # llama.cpp needs one
    writer.add_bos_token_id(0)
    writer.add_eos_token_id(END)
    writer.add_add_bos_token(False)
    if template:
        writer.add_chat_template(template)
    for name, value in (fields or {}).items():
        (writer.add_string if isinstance(value, str) else writer.add_uint32)(name, value)
    for name, values in weights.items():
        writer.add_tensor(f"{name}.weight", values.astype("float32"))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return path


def conversation(topic: object, turns: int, system: str = "Be brief. " * 5) -> list[dict[str, str]]:
    """The messages of its latest turn."""
    messages = [{"role": "system", "content": system}, {"role": "user", "content": f"{topic}? " * 15}]
    for turn in range(1, turns):
        messages += [{"role": "assistant", "content": "Yes."}, {"role": "user", "content": f"And {turn}?"}]
    return messages
