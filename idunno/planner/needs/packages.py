"""Finds the packages that a project needs without importing them. Its list often lacks these."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Final

from idunno.models.requirements.lines import name_of
from idunno.planner.needs.code import Code

_WITH_TORCH: Final = """torch torchvision torchaudio sentence-transformers ultralytics openai-whisper whisper whisperx
easyocr timm accelerate lightning pytorch-lightning fastai peft docling speechbrain flair stanza open-clip-torch"""
WITH_TORCH: Final = frozenset(_WITH_TORCH.split())
_LOADS_MODEL: Final = r"transformers\.(pipeline|(?!TF)\w*(Model|For).*)"
_FOR_CALLS: Final = {
    "torch": _LOADS_MODEL,
    "sentencepiece": r"transformers\.((T5|Marian|Pegasus|M2M100|MBart50)Tokenizer|SpeechT5Processor)\..*",
    "sentence-transformers": r"(langchain|chromadb).*\.(HuggingFace(Bge)?|SentenceTransformer)Embedding(s|Function)",
    "faiss-cpu": r"langchain.*\.FAISS\b.*",
    "chromadb": r"langchain(_community)?\..*\.Chroma\b.*",
    "pypdf": r"langchain.*\.PyPDF(Directory)?Loader",
    "pymupdf": r"langchain.*\.PyMuPDFLoader",
    "docx2txt": r"langchain.*\.Docx2txtLoader",
}
_FOR_MODELS: Final = {
    "sentencepiece": r"opus-mt|m2m100|speecht5",
    "timm": r"detr-resnet|object-detection",
    "pillow": r"^(zero-shot-)?(image-|object-detection)",
}
"""By the task or the model that Transformers loads."""
_INSTEAD: Final = {
    "torch": {*WITH_TORCH, "tensorflow", "tensorflow-cpu", "tf-keras", "flax", "optimum"},
    "faiss-cpu": {"faiss", "faiss-gpu"},
    "chromadb": {"langchain-chroma", "chromadb-client"},
    "pillow": {"torchvision", "timm", "gradio", "streamlit", "matplotlib"},
}
"""The packages that bring one, or do its work."""
_SPACY_MODEL: Final = re.compile(r"[a-z]{2}_(core|ent|dep|sent)_(web|news|wiki|ud)_(sm|md|lg|trf)")


def implied_packages(code: Code, requirements: Collection[str]) -> list[str]:
    """Those that the requirements lack. An extra, as in `transformers[torch]`, counts as listed."""
    extras = [name for line in requirements for name in re.findall(r"[\[,] *([\w-]+)(?=[,\]])", line)]
    listed = set(map(name_of, [*requirements, *extras]))
    return sorted({name for name in _implied(code) if listed.isdisjoint({name, *_INSTEAD.get(name, ())})})


def _implied(code: Code) -> Iterator[str]:
    yield from (name for name, pattern in _FOR_CALLS.items() if code.calls(pattern))
    for call in code.calls(_LOADS_MODEL):
        for text in (*code.strings(call.argument(0, "task")), *code.strings(call.argument(1, "model"))):
            yield from (name for name, pattern in _FOR_MODELS.items() if re.search(pattern, text))
        if code.strings(call.argument(None, "device_map")):
            yield "accelerate"


def spacy_models(code: Code, requirements: Collection[str]) -> list[str]:
    """Those that it loads, and neither lists nor has. They are packages, but not on PyPI."""
    names = {name for call in code.calls(r"spacy\.load") for name in code.strings(call.argument(0, "name"))}
    names |= {call.name.removesuffix(".load") for call in code.calls(rf"{_SPACY_MODEL.pattern}\.load")}
    return [
        name
        for name in sorted(filter(_SPACY_MODEL.fullmatch, names))
        if not any(name in text.replace("-", "_") for text in (*requirements, *code.files))
    ]
