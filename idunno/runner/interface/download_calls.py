"""Recognises a download by the functions that are running, whichever host it goes to."""

from __future__ import annotations

import re
from collections.abc import Iterable
from types import FrameType
from typing import Final

from idunno.models.hosted.downloads import is_download_host
from idunno.models.known.weights import WEIGHTS_URL

_DOWNLOADS: Final = (
    r"huggingface_hub\.(file_download|_snapshot_download):|(torch\.hub|nltk\.downloader|tiktoken\.load|wget):"
    r"|(gdown|pooch|tensorflow_hub)\.|urllib\.request:urlretrieve|(tf_)?keras\..*:get_file|.*:from_pretrained"
    r"|(whisper|clip|chromadb|easyocr|ultralytics|fastembed|gensim|stanza|spacy|paddleocr|torchvision)\b.*download"
)
_PROBES: Final = (
    r"torch\.hub:_parse_repo_info|ultralytics\.utils:is_online|transformers\.safetensors_conversion:"
    r"|huggingface_hub\.utils\._telemetry:"
)


def is_download(frames: Iterable[FrameType]) -> bool:
    return any(re.match(_DOWNLOADS, _function(frame)) or _asks_for_weights(frame) for frame in frames)


def is_probe(frames: Iterable[FrameType]) -> bool:
    """Whether a library only looks for something newer, and then uses the files that it has."""
    return any(re.match(_PROBES, _function(frame)) for frame in frames)


def _function(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}:{frame.f_code.co_name}"


def _asks_for_weights(frame: FrameType) -> bool:
    if frame.f_code.co_name not in ("get", "urlopen") or not isinstance(url := frame.f_locals.get("url"), str):
        return False
    parts = re.match(r"https?://([^/]+)(.*)", url)
    return parts is not None and (
        is_download_host(parts[1]) or WEIGHTS_URL.search(parts[2].partition("?")[0]) is not None
    )
