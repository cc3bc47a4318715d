# Opens a model file with onnxruntime.
#
# Rule 1: a model that changes the case of text needs the locale en_US.UTF-8, as every scikit-learn
#         TfidfVectorizer does. Containers and minimal systems lack it. They have C.UTF-8, whose
#         letters are the same, so that one is loaded under this name.
from __future__ import annotations

import ctypes
import os
import tempfile
from functools import partial
from pathlib import Path
from typing import Final

import onnxruntime as ort

LOCALE: Final = "en_US.UTF-8"
SUBSTITUTES: Final = ("/usr/lib/locale/C.utf8", "/usr/lib/locale/C.UTF-8")
_LC_ALL_MASK: Final = 0x1FBF  # <locale.h> of glibc; other systems take any name


def open_session(path: str, options: ort.SessionOptions) -> ort.InferenceSession:
    """Raises what onnxruntime raises."""
    attempt = partial(ort.InferenceSession, path, options, providers=["CPUExecutionProvider"])
    try:
        return attempt()
    except Exception as error:
        if LOCALE not in str(error) or not _substitute_locale():
            raise
    return attempt()


def _substitute_locale() -> bool:
    """Load a substitute as LOCALE. Returns whether that succeeded."""
    folder = next(filter(os.path.isdir, SUBSTITUTES), None)
    if folder is None:
        return False
    newlocale = ctypes.CDLL(None).newlocale
    newlocale.argtypes, newlocale.restype = [ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p], ctypes.c_void_p
    with tempfile.TemporaryDirectory() as names:
        Path(names, LOCALE).symlink_to(folder)
        os.environ["LOCPATH"] = names
        # It is never freed, and so stays loaded when the folder is gone.
        return newlocale(_LC_ALL_MASK, LOCALE.encode(), None) is not None
