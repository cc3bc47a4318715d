"""What a file that a process writes is worth, by its path (decision 124).

Rule 1: a word in a name decides nothing. `logs/a.csv` and `cache.db` are data.
Rule 2: a library's files are named as that library names them, so that no app's name matches.
"""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final

from idunno.models.known.store_layouts import UUID


class Kind(IntEnum):
    """In the order of their worth."""

    DROPPED = 1
    TEMPORARY = 2
    """It is not kept, but goes into a set."""
    DATA = 3


DROPPED: Final = Kind.DROPPED
TEMPORARY: Final = Kind.TEMPORARY
DATA: Final = Kind.DATA

FOLDERS_CACHED_MAX: Final = 4096
_OF_THE_NODE: Final = dict.fromkeys(("idunno-output.jsonl", ".idunno-refusals", ".libraries"), DROPPED)
"""In the sandbox's home."""
_SYSTEM: Final = {
    **dict.fromkeys(("dev", "proc", "sys", "var/lib/apt", "var/cache/apt", "var/cache/fontconfig"), DROPPED),
    **{
        f"{top}{name}": TEMPORARY
        for top in ("", "usr/", "usr/local/")
        for name in ("bin", "sbin", "lib", "lib32", "lib64", "libexec", "etc")
    },
    **{f"{top}/{name}": TEMPORARY for top in ("usr", "usr/local") for name in ("share", "include", "man")},
    **{f"usr/local/{name}": TEMPORARY for name in ("cuda", "go", "cargo", "rustup", "bundle")},
    **{f"usr/local/tomcat/{name}": TEMPORARY for name in ("work", "temp", "logs")},
    **{f"opt/{name}": TEMPORARY for name in ("conda", "miniconda", "miniconda3", "venv", "java", "nvidia", "R")},
    **{f"var/{name}": TEMPORARY for name in ("cache", "lock", "log", "run", "tmp", "spool/cron")},
    **{
        f"var/lib/{name}": TEMPORARY
        for name in ("dpkg", "rpm", "dnf", "apk", "systemd", "dbus", "ucf", "pam", "sudo", "nginx", "logrotate", "xkb")
    },
    **dict.fromkeys(("boot", "nix", "run", "tmp"), TEMPORARY),
    **{f"usr/share/{name}": DATA for name in ("nginx/html", "elasticsearch/data", "opensearch/data")},
}
"""A container's folders. The innermost one that has a path decides, and all others hold data."""

_FOLDERS_OF_LIBRARIES: Final = (
    r"__pycache__|\.pytest_cache|\.mypy_cache|\.ruff_cache",
    r"\.cache/(pip|uv|pypoetry|yarn|node|node-gyp|pnpm|go-build|composer|deno|prisma|ms-playwright|puppeteer|selenium)",
    r"\.cache/(huggingface|torch|torch_extensions|whisper|clip|kagglehub|modelscope|gpt4all|vllm|flashinfer|gdown)",
    r"\.cache/(matplotlib|fontconfig|numba|chroma|llama_index|fastembed|outlines|jedi|pooch|scikit-image|librosa)",
    r"\.cache/(idunno|R|JNA|Microsoft/DeveloperTools|mesa_shader_cache(_db)?|dconf|py-yfinance|python-tldextract)",
    r"\.config/(matplotlib|Ultralytics|pulse|libreoffice|nextjs-nodejs|(chromium|google-chrome)/Crash Reports)",
    r"\.(matplotlib|fontconfig|ipython|keras|EasyOCR|paddleocr|paddlex|u2net|deepface|insightface|nv|triton|cupy)",
    r"\.(npm|gunicorn|java/fonts|oracle_jre_usage|djl\.ai|javacpp|duckdb/extensions|local/share/(tts|virtualenv))",
    r"\.streamlit/cache|\.gradio/cached_examples|gradio_cached_examples|\.next/cache|node_modules/\.(cache|vite)",
    r"nltk_data|scikit_learn_data|tfhub_modules|catboost_info",
    r"(models|datasets)--[^/]+|hub/blobs|modules/transformers_modules|xet/(logs|https?___[^/]+)",  # Hugging Face
)
"""At any depth, since variables such as XDG_CACHE_HOME and HF_HOME move them."""
_FILES_OF_LIBRARIES: Final = (
    r"CACHEDIR\.TAG|fontlist-v[\d.]+\.json|gunicorn\.ctl|hub/version\.txt",
    r"\.streamlit/(machine_id_v\d+|\.stable_random_id)|\.gradio/certificate\.pem",
)
_OF_LIBRARIES_IN_TMPDIR: Final = (
    r"gradio/[\da-f]{40,64}|data-gym-cache|fastembed_cache|Ultralytics|node-compile-cache|v8-compile-cache-\d+",
    r"(torchinductor_|hsperfdata_|joblib_memmapping_folder_)[^/]+|tomcat(-docbase)?\.\d+\.\d+|_jinja2-cache-\d+",
    r"(matplotlib-|pymp-)\w{8}|__autograph_generated_file\w{8}\.py",
)
_FOLDERS_OF_PACKAGES: Final = (r"(site|dist)-packages|node_modules|\.venv|\.local/(bin|lib)",)
"""An installed app may write beside its code, so these are not dropped."""
_TEMPORARY_FILES: Final = (
    r"LOCK|lock\.mdb|MAIN_WRITELOCK|nohup\.out|Rplots\.pdf",
    r"\.((ba|a|z)?sh|python|node_repl|psql|mysql|sqlite)_history|\.(lesshst|viminfo|wget-hsts|Rhistory)",
    # Chroma rewrites its index at a query. A real change also reaches chroma.sqlite3, and
    # so keeps the whole store.
    rf"{UUID}/((header|length|link_lists|data_level0)\.bin|index_metadata\.pickle)",
)


def _ending_in(patterns: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile(rf"/(?:{'|'.join(patterns)})\Z")


_RULES_FOR_FOLDERS: Final = (
    (_ending_in(_FOLDERS_OF_LIBRARIES), DROPPED),
    (_ending_in(_FOLDERS_OF_PACKAGES), TEMPORARY),
)
_RULES_FOR_FILES: Final = (
    (re.compile(r"\.(pyc|pyo|nbc|nbi)\Z"), DROPPED),
    (_ending_in(_FILES_OF_LIBRARIES), DROPPED),
    (re.compile(r"\.(log([._-][\d._-]+)?(\.gz|\.zip)?|lock|lck|pid|sock|tmp(-wal|-journal)?)\Z"), TEMPORARY),
    (re.compile(r"-shm\Z"), TEMPORARY),
    (_ending_in(_TEMPORARY_FILES), TEMPORARY),
)
_Rules = tuple[tuple[re.Pattern[str], Kind], ...]


class FileKinds:
    """For one layer. All paths are relative to its root, which is ""."""

    def __init__(self, working: str, home: str, *, in_container: bool) -> None:
        places = _SYSTEM if in_container else {**_OF_THE_NODE, "tmp": TEMPORARY}
        self._places = {"": DATA, home: DATA, **places, working: DATA}
        # The best kind of the places that lie deeper.
        self._below: dict[str, Kind] = {}
        for place, kind in self._places.items():
            while place:
                place = place.rpartition("/")[0]
                self._below[place] = max(kind, self._below.get(place, kind))
        # In a sandbox of 0.8.0, whose sets still open, TMPDIR was the home.
        tmpdir = "/tmp/" if in_container else "/(?:tmp/)?"
        in_tmpdir = (
            (re.compile(rf"\A{tmpdir}(?:{'|'.join(_OF_LIBRARIES_IN_TMPDIR)})\Z"), DROPPED),
            (re.compile(rf"\A{tmpdir}tmp[a-z\d_]{{8}}(\.[^/]*)?\Z"), TEMPORARY),
        )
        self._for_files, self._for_folders = (*_RULES_FOR_FILES, *in_tmpdir), (*_RULES_FOR_FOLDERS, *in_tmpdir)
        self._folders: dict[str, Kind] = {}

    def of(self, path: str) -> Kind:
        """The kind of a file."""
        return self._of_entry(path, self._inside(path.rpartition("/")[0]), self._for_files)

    def of_folder(self, path: str) -> Kind:
        """The best kind that anything below the folder can have."""
        return max(self._inside(path), self._below.get(path, DROPPED))

    def _inside(self, folder: str) -> Kind:
        """The kind of a file with an ordinary name in the folder. An app may nest folders too
        deeply for a recursion."""
        if (kind := self._folders.get(folder)) is not None:
            return kind
        if len(self._folders) >= FOLDERS_CACHED_MAX:
            self._folders.clear()
        unknown = [folder]
        while folder and (folder := folder.rpartition("/")[0]) not in self._folders:
            unknown.append(folder)
        kind = self._folders.get(folder, DATA)
        for one in reversed(unknown):
            kind = self._folders[one] = self._of_entry(one, kind, self._for_folders)
        return kind

    def _of_entry(self, path: str, kind: Kind, rules: _Rules) -> Kind:
        """`kind`: that inside its folder. A rule can only lower it."""
        if path in self._places:
            return self._places[path]
        absolute = f"/{path}"
        for pattern, lower in rules:
            if lower < kind and pattern.search(absolute):
                kind = lower
        return kind
