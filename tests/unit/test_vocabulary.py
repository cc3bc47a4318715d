# Source and manual use the field's own terms. A retired word may appear only in a released name.
from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RETIRED = {
    "pictures?": "image",
    "processors?": "CPU",
    "mend(s|ed)?": "fix",
    "anew": "again",
    "passed (by|over)": "ignored, skipped",
    "foretold": "predicted",
    "made-up": "synthetic",
    "doors?": "channel, endpoint",
    "guests?": "inbound peer",
    "deadly": "poison",
    "rotten": "corrupt",
    "contracts?": "signature",
    "people|persons?": "user, client",
    "figures": "statistics",
    "questions?": "request",
    "on trial": "canary, shadow",
    "set aside": "excluded",
}
ANY_RETIRED = re.compile(rf"\b({'|'.join(RETIRED)})\b")
RELEASED = re.compile(
    r"""
      `[^`\n]*` | "[\w./-]+" | 'picture' | \[picture\]   # quoted as a name, key, flag or value
    | image[ ]processors? | \w*ImageProcessor\w* | \w*[Rr]equest_?[Pp]rocessor | _?PROCESSORS?\b  # of libraries
    | \w+_rotten | \.rotten | set_aside | takes_pictures | is_mending
    | [Qq]uestion[ -]?[Aa]nswering  # a task of models
    | -ffp-contract  # of C compilers
    """,
    re.VERBOSE,
)
DEFINE_ALIASES = {
    "idunno/features/watched_folder/api.py": "passed by",
    "idunno/features/dashboard/pages/views/models.js": "pictures",
    "idunno/models/configs.py": "processor",  # keys of Hugging Face
    "idunno/models/batching.py": "made-up",
    "idunno/models/signature.py": "picture",
    "idunno/runner/interface/signature.py": "picture",
    "idunno/runner/signatures/graphs.py": "picture",
    "idunno/runner/signatures/stored_images.py": "picture",
    "idunno/plugins/runtimes/encoder/tokens.py": "processors",  # a module of tokenizers
    "idunno/plugins/runtimes/encoder/answers.py": "questions",  # the input of question answering
    "idunno/plugins/runtimes/export/text_side.py": "processors",
    "idunno/runtimes/python/jvm.py": "processor",  # an option of the JVM
    "idunno/sdfs/core/api.py": "rotten",
    "docs/integrations/hugging-face.md": "questions",
}


def retired_in(text):
    """Identifiers count word by word."""
    return [match[0] for match in ANY_RETIRED.finditer(re.sub(r"_|(?<=[a-z])(?=[A-Z])", " ", text).lower())]


@pytest.mark.slow
def test_no_retired_word_is_used():
    found = []
    for path in (ROOT / "README.md", *(ROOT / "idunno").rglob("*"), *(ROOT / "docs").rglob("*.md")):
        if path.suffix in (".py", ".js", ".html", ".md"):
            name, lines = str(path.relative_to(ROOT)), path.read_text("utf-8").splitlines()
            words = [word for line in filter(retired_in, lines) for word in retired_in(RELEASED.sub("", line))]
            found += [f"{name}: {word}" for word in words if word not in DEFINE_ALIASES.get(name, "")]
    assert not found, f"{found}\nwrite instead: {RETIRED}"
