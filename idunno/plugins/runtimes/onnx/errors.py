# Shortens onnxruntime's errors, which cite its own source code.
#
# Rule 1: the reason comes first, then the graph node that failed, and the error type.
# Rule 2: the worker's paths are removed: they differ on each node, and mean nothing to a user.
from __future__ import annotations

import re
from typing import Final

from idunno.plugins.runtimes.interface import one_line

_KIND: Final = re.compile(r"\[ONNXRuntimeError\] : \d+ : (\w+) : ")
_LOADED: Final = re.compile(r"Load model from .*? failed:")
_NODE: Final = re.compile(r"Non-zero status code returned while running (\S+) node\. Name:'([^']*)' Status Message: ")
_SOURCE: Final = re.compile(
    # A source location, with the function as the compiler writes it, and a condition ...
    r"/\S+\.\w+:\d+ [^(\n]*(?:\((?:[^()]|\([^()]*\))*\))+(?:::<lambda\([^()]*\)>)?(?: const)?"
    r"(?: \[with [^\]]*\])? (?:[^\n]{1,200}? was false\. (?=\S))?"
    # ... or with the function's name alone.
    r"|\b\w+\.(?:h|cc|cpp|cu):\d+ \w+ "
)


def reason(error: BaseException, folder: str) -> str:
    """The reason in one line. File names are made relative to the model's `folder`."""
    text = str(error).replace(f"{folder.rstrip('/')}/", "")
    kind = _KIND.match(text)
    text = _LOADED.sub("", text[kind.end() :] if kind else text, count=1)
    nodes = [f"{what} node {name}".rstrip() for what, name in _NODE.findall(text)]
    text = _SOURCE.sub("", _NODE.sub("", text)).strip()
    if text.startswith("Could not find an implementation"):
        text += ": most operators support float32, so export the model with inputs of that type"
    if kind and kind[1] not in ("FAIL", "RUNTIME_EXCEPTION"):  # these two are uninformative
        nodes.append(kind[1])
    return one_line(f"{text} ({', '.join(nodes)})" if nodes else text)
