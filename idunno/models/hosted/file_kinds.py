"""What a file that a process writes is worth, by its path (decision 124).

Rule 1: a word in a name decides nothing. `logs/a.csv` and `cache.db` are data.
Rule 2: a library's files are named as that library names them, so that no app's name matches.
"""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final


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

_OF_LIBRARIES: Final = (
    r"__pycache__|\.pytest_cache|\.mypy_cache|\.ruff_cache",
    r"\.cache/(pip|uv|pypoetry|yarn|node|node-gyp|pnpm|go-build|composer|deno|prisma|ms-playwright|puppeteer|selenium)",
    r"\.cache/(huggingface|torch|torch_extensions|whisper|clip|kagglehub|modelscope|gpt4all|vllm|flashinfer|gdown)",
    r"\.cache/(matplotlib|fontconfig|numba|chroma|llama_index|fastembed|outlines|jedi|pooch|scikit-image|librosa)",
    r"\.cache/(idunno|R|JNA|Microsoft/DeveloperTools|mesa_shader_cache(_db)?|dconf|py-yfinance|python-tldextract|wandb)",
    r"\.config/(matplotlib|Ultralytics|ultralytics|pulse|libreoffice|chromium|google-chrome|nextjs-nodejs|configstore)",
    r"\.(matplotlib|fontconfig|ipython|keras|EasyOCR|paddleocr|paddlex|u2net|deepface|insightface|nv|triton|cupy)",
    r"\.(npm|gunicorn|pki|java/fonts|oracle_jre_usage|djl\.ai|javacpp|duckdb/extensions|local/share/(tts|virtualenv))",
    r"\.streamlit/(cache|machine_id_v\d+|\.stable_random_id)|\.gradio/(certificate\.pem|cached_examples)",
    r"\.next/cache|node_modules/\.(cache|vite)|gunicorn\.ctl|gradio_cached_examples",
    r"nltk_data|scikit_learn_data|tfhub_modules|catboost_info|(models|datasets|spaces)--[^/]+",
)
"""At any depth, since variables such as XDG_CACHE_HOME and HF_HOME move them."""
_OF_LIBRARIES_IN_TMPDIR: Final = (
    r"gradio/[\da-f]{40,64}|data-gym-cache|fastembed_cache|Ultralytics|node-compile-cache|v8-compile-cache-\d+",
    r"(torchinductor_|hsperfdata_|matplotlib-|joblib_memmapping_folder_|pymp-|__autograph_generated_file)[^/]+",
    r"tomcat(-docbase)?\.\d+\.\d+|_jinja2-cache-\d+",
)
_OF_PACKAGES: Final = re.compile(r"/((site|dist)-packages|node_modules|\.venv|\.local/(bin|lib))\Z")
"""An installed app may write beside its code, so these are not dropped."""
_BYTECODE: Final = (".pyc", ".pyo")
_TEMPORARY_NAME: Final = re.compile(
    r"(?s).*(\.(log([._-][\d._-]+)?(\.(gz|zip))?|lock|lck|pid|tmp|sock)|-shm)|nohup\.out"
    r"|\.((ba|a|z)?sh|python|node_repl|psql|mysql|sqlite)_history|\.(lesshst|viminfo|wget-hsts|Rhistory)"
)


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
        self._of_libraries = re.compile(rf"/(?:{'|'.join(_OF_LIBRARIES)})\Z")
        self._of_libraries_in_tmpdir = re.compile(rf"{tmpdir}(?:{'|'.join(_OF_LIBRARIES_IN_TMPDIR)})")
        self._of_tempfile = re.compile(rf"{tmpdir}tmp[a-z\d_]{{8}}(?:\.[^/]*)?")
        self._folders: dict[str, Kind] = {}

    def of(self, path: str) -> Kind:
        """The kind of a file."""
        folder, _, name = path.rpartition("/")
        if name.endswith(_BYTECODE):
            return DROPPED
        kind = self._of_entry(path, self._inside(folder))
        return TEMPORARY if kind is DATA and _TEMPORARY_NAME.fullmatch(name) else kind

    def of_folder(self, path: str) -> Kind:
        """The best kind that anything below the folder can have."""
        return max(self._inside(path), self._below.get(path, DROPPED))

    def _inside(self, folder: str) -> Kind:
        """The kind of a file with an ordinary name in the folder. An app may nest folders too deeply
        for a recursion."""
        if (kind := self._folders.get(folder)) is not None:
            return kind
        if len(self._folders) >= FOLDERS_CACHED_MAX:
            self._folders.clear()
        unknown = [folder]
        while folder and (folder := folder.rpartition("/")[0]) not in self._folders:
            unknown.append(folder)
        kind = self._folders.get(folder, DATA)
        for one in reversed(unknown):
            kind = self._folders[one] = self._of_entry(one, kind)
        return kind

    def _of_entry(self, path: str, outer: Kind) -> Kind:
        """`outer`: the kind inside its folder."""
        if path in self._places:
            return self._places[path]
        absolute = f"/{path}"
        if outer is DROPPED or self._of_libraries.search(absolute) or self._of_libraries_in_tmpdir.fullmatch(absolute):
            return DROPPED
        return TEMPORARY if _OF_PACKAGES.search(absolute) or self._of_tempfile.fullmatch(absolute) else outer
