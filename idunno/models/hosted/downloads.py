"""What tells a download from other uses of the network, and what to say when one fails."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from idunno.models.known.weights import WEIGHTS

FETCHED_VARIABLE: Final = "IDUNNO_FETCHED"
"""It is set in the processes of a version that has fetched files: to "1", or to the hosts that
their libraries still probe."""
OFFLINE_VARIABLE: Final = "HF_HUB_OFFLINE"
ONLINE_VARIABLES: Final = {
    **dict.fromkeys((OFFLINE_VARIABLE, "TRANSFORMERS_OFFLINE", "HF_DATASETS_OFFLINE"), "0"),
    "HF_HUB_DISABLE_SHARED_BLOBS": "1",  # or weights lie outside the folder that marks them as a download
}
"""For the start with a network."""
CACHE_VARIABLES: Final = (
    *("HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "HF_DATASETS_CACHE", "HF_MODULES_CACHE", "HF_ASSETS_CACHE"),
    *("TRANSFORMERS_CACHE", "SENTENCE_TRANSFORMERS_HOME", "TORCH_HOME", "XDG_CACHE_HOME", "KERAS_HOME", "U2NET_HOME"),
    *("TFHUB_CACHE_DIR", "TIKTOKEN_CACHE_DIR", "FASTEMBED_CACHE_PATH", "EASYOCR_MODULE_PATH", "HF_XET_CACHE"),
    *("DEEPFACE_HOME", "TTS_HOME"),
)
RECEIPTS: Final = ".cache/idunno/"
"""Below the home, the record of the calls that a worker skips (runner/downloads/repeats.py)."""
IN_IMAGE: Final = "_idunno_fetch"
"""In a container, that home, and a package for Python 3.8 with this module and repeats.py."""
MISSED: Final = "the code has asked for a download that is not among the version's files"
FETCH: Final = "to store its files in the version, deploy with `--fetch`, and add `--warm` if only a request starts it"
FETCH_AGAIN: Final = (
    "if the app fails without it, deploy with `--fetch` again, and with a `--warm` request that starts it; "
    "for code that downloads although it has the file, see `idunno docs fetch`"
)
OFFLINE_CALL: Final = "offline mode has refused a call of an API"
ONLINE: Final = f"to let it call Hugging Face, deploy with `--env {OFFLINE_VARIABLE}=0` and `--network 443`"
_STREAMLIT_ADDRESS: Final = "STREAMLIT_BROWSER_SERVER_ADDRESS"
_PROBED_FOR: Final = {"raw.githubusercontent.com": rb"nltk_data/", "github.com": rb"/hubconf.py"}
"""NLTK asks for its index, and `torch.hub` for a branch. Both then use these files."""
_OF_DOWNLOADS: Final = re.compile(
    r"(cdn-lfs[\w-]*\.|[\w-]+\.xethub\.)?(huggingface|hf)\.co|hf-mirror\.com|download\.pytorch\.org|tfhub\.dev"
    r"|(codeload\.)?github\.com|(raw|objects|release-assets)\.githubusercontent\.com|dl\.fbaipublicfiles\.com"
    r"|openaipublic\.(azureedge|blob\.core\.windows)\.net|chroma-onnx-models\.s3\.amazonaws\.com"
    r"|drive\.(usercontent\.)?google\.com|paddle[\w-]*\.bj\.bcebos\.com|(www\.)?modelscope\.cn|zenodo\.org"
)
_CACHE: Final = re.compile(r"(^|/)(\.cache|nltk_data|(site|dist)-packages|\.keras|\.EasyOCR|(models|datasets)--[^/]+)/")
_OF_TELEMETRY: Final = re.compile(
    r"api\.gradio\.app|checkip\.amazonaws\.com|data\.streamlit\.io|[\w.]+\.posthog\.com|www\.google-analytics\.com"
    r"|pypi\.org|one\.one\.one\.one|dns\.google"
)


def offline_variables(index: bytes = b"") -> dict[str, str]:
    """The defaults for a version with fetched files. `index`: theirs, if they are in an image."""
    probed = [host for host, path in _PROBED_FOR.items() if path in index]
    return {OFFLINE_VARIABLE: "1", FETCHED_VARIABLE: ",".join(probed) or "1"}


def without_address_look_up(given: Collection[str]) -> dict[str, str]:
    """The defaults with which a server does not ask for its public address. Streamlit asks unless
    this setting is given, even with its usual value. `given`: the owner's variables."""
    return {} if _STREAMLIT_ADDRESS in given else {_STREAMLIT_ADDRESS: "localhost"}


def is_download(path: str) -> bool:
    """Whether a file's name shows that it is one."""
    return bool(_CACHE.search(path) or WEIGHTS.search(path))


def is_download_host(host: str) -> bool:
    """Hosts that also have APIs, such as those of object stores, do not count."""
    return _OF_DOWNLOADS.fullmatch(host.lower()) is not None


def is_telemetry_host(host: str) -> bool:
    """Whether libraries ask it only to report their use, or to look for updates or the internet."""
    return _OF_TELEMETRY.fullmatch(host.lower()) is not None
