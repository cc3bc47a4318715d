"""Rewrites a Dockerfile's `RUN` with a here-document, which Podman 4.3 cannot read."""

from __future__ import annotations

import json
import re
from typing import Final

HERE_DOCUMENT: Final = re.compile(r"""(?<!<)<<(-?)["']?([A-Za-z_]\w*)["']?""")
_RUN: Final = re.compile(
    r"(?m)^[ \t]*(?P<start>(?i:RUN)[ \t]+(?:--\S+[\s\\]+)*)"
    r"""(?P<command>(?:.*\\\n)*?.*?(?<![^\s\d])<<(?P<tabs>-?)["']?(?P<end>[A-Za-z_]\w*)\b(?:.*\\\n)*.*)\n"""
    r"(?P<body>(?:.*\n)*?)\t*(?P=end)$"
)


def without_here_documents(text: str) -> str:
    """Each becomes the call of the shell that BuildKit makes. The rare forms stay: with another
    shell, with several documents, or with a script for another program."""
    if "<<" not in text or re.search(r"(?im)^\s*SHELL\s+\[", text):
        return text
    return _RUN.sub(_as_one_line, text)


def _as_one_line(run: re.Match[str]) -> str:
    command, body = run["command"].strip(), run["body"]
    is_script = HERE_DOCUMENT.fullmatch(command)
    if len(HERE_DOCUMENT.findall(command)) > 1 or (is_script and body.lstrip().startswith("#!")):
        return run[0]
    if run["tabs"]:
        body = re.sub(r"(?m)^\t+", "", body)
    script = body if is_script else f"{command}\n{body}{run['end']}\n"
    return run["start"] + json.dumps(["/bin/sh", "-c", script])
