"""Finds the programs that a project runs, itself or through a library."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.planner.needs.code import Code

_OF_LIBRARIES: Final = {
    "tesseract": r"pytesseract\..*image_to_\w+|ocrmypdf\.ocr",
    "pdftoppm": r"pdf2image\.convert_\w+",
    "ffmpeg": r"whisperx?\.load_\w+|pydub\.AudioSegment\.from_(?!wav|raw)\w+|ffmpeg\.\w+|moviepy\..*Clip",
    "java": r"tabula\.\w+",
}
_STARTS_PROGRAM: Final = (
    r"subprocess\.(run|call|check_\w+|Popen|get\w*output)|os\.(system|popen)|asyncio\.create_subprocess_\w+"
)
_READS_AUDIO: Final = re.compile(r"speech-recognition|audio-classification|whisper|wav2vec")


class Program(NamedTuple):
    """A program, and a module that runs it."""

    name: str
    file: str


def programs_of(code: Code) -> list[Program]:
    return list({one.name: one for one in _programs(code)}.values())


def _programs(code: Code) -> Iterator[Program]:
    for name, pattern in _OF_LIBRARIES.items():
        yield from (Program(name, call.file) for call in code.calls(pattern))
    for call in code.calls(r"transformers\.pipeline"):
        names = [*code.strings(call.argument(0, "task")), *code.strings(call.argument(1, "model"))]
        if any(map(_READS_AUDIO.search, names)):
            yield Program("ffmpeg", call.file)
    for call in code.calls(_STARTS_PROGRAM):
        command = call.argument(0, "args")
        for line in code.patterns(command)[:1]:
            name = posixpath.basename(line.strip().partition(" ")[0])
            if command and "sys.executable" in ast.unparse(command):
                yield Program("python", call.file)
            elif re.fullmatch(r"\w[\w.+-]{0,40}", name):
                yield Program(name, call.file)


def tesseract_languages(code: Code) -> set[str]:
    """Those that it asks for besides English, such as "chi_sim"."""
    names: list[str] = []
    for call in code.calls(_OF_LIBRARIES["tesseract"]):
        names += code.strings(call.argument(None, "lang"))
        names += re.findall(r"-l +(\S+)", " ".join(code.strings(call.argument(None, "config"))))
    languages = {one for name in names for one in name.split("+") if re.fullmatch(r"[a-z]{3}(_sim|_tra)?", one)}
    shipped = {posixpath.basename(name).removesuffix(".traineddata") for name in code.files}
    return languages - shipped - {"eng", "osd", "equ"}
