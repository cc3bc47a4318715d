# Checks the lines of a file while it is uploaded, so that creating a batch need not read it again.
#
# Rule 1: only the envelope of a request is checked. The model's handler judges its body.
# Rule 2: the summary is small, whatever the file holds.
from __future__ import annotations

from hashlib import blake2b
from typing import Final

import msgspec

from idunno.base.errors import TooLarge
from idunno.features.batches.api import Problem, Summary
from idunno.features.batches.core.lines import BOM, NOT_JSON, Splitter, is_blank
from idunno.models.openai import EMBEDDINGS, GENERATING, RERANK

URLS: Final = {f"/v1/{api}": api for api in (EMBEDDINGS, RERANK, *GENERATING)}
REQUESTS_MAX: Final = 50_000
PROBLEMS_MAX: Final = 20
"""The check ends with so many: the rest are usually the same mistake."""
MODEL_CHARACTERS_MAX: Final = 200


class _Body(msgspec.Struct, gc=False):
    model: str


class _Request(msgspec.Struct, gc=False):
    custom_id: str
    method: str
    url: str
    body: _Body


_decode: Final = msgspec.json.Decoder(_Request).decode


class Check:
    def __init__(self) -> None:
        self._splitter, self._line, self._requests, self._is_over = Splitter(), 0, 0, False
        self._model, self._model_line, self._urls = "", 0, dict[str, int]()
        self._ids: dict[bytes, int] = {}  # by their digests, since an id may be long
        self._problems: list[Problem] = []

    def feed(self, piece: bytes) -> None:
        """b"" is the end of the file."""
        try:
            lines = [] if self._is_over else self._splitter.feed(piece)
        except TooLarge as error:
            self._line, self._is_over, lines = self._line + 1, True, []
            self._add("request_too_large", str(error))
        for line in lines:
            self._line += 1
            if not self._is_over and not is_blank(line):
                self._check(line)

    def summary(self) -> Summary:
        empty = [] if self._requests or self._problems else [Problem("empty_file", "the file has no requests")]
        return Summary(self._requests, self._model, self._model_line, self._urls, self._problems + empty)

    def _check(self, line: bytes) -> None:
        self._requests += 1
        if self._requests > REQUESTS_MAX:
            self._is_over = True
            return self._add("too_many_tasks", f"a batch has at most {REQUESTS_MAX:,} requests: split the file")
        try:
            request = _decode(line.removeprefix(BOM))
        except msgspec.ValidationError as error:
            code = "missing_required_parameter" if "missing required field" in str(error) else "invalid_type"
            return self._add(code, f"the line is not a request with custom_id, method, url and body.model: {error}")
        except NOT_JSON as error:
            return self._add("invalid_json_line", f"the line is not valid JSON in UTF-8: {error}")
        first = self._ids.setdefault(blake2b(request.custom_id.encode(), digest_size=16).digest(), self._line)
        if first != self._line:
            self._add("duplicate_custom_id", f"line {first} has the same custom_id", "custom_id")
        if request.method != "POST":
            self._add("invalid_method", "the method must be POST", "method")
        if request.url in URLS:
            self._urls.setdefault(request.url, self._line)
        else:
            self._add("invalid_url", f"the url must be one of {', '.join(URLS)}", "url")
        model = request.body.model[:MODEL_CHARACTERS_MAX]
        if not self._model_line:
            self._model, self._model_line = model, self._line
        elif model != self._model:
            self._add("mismatched_model", f"line {self._model_line} names another model: a batch has one", "body.model")
        return None

    def _add(self, code: str, message: str, param: str | None = None) -> None:
        self._problems.append(Problem(code, message[:300], self._line, param))
        self._is_over |= len(self._problems) >= PROBLEMS_MAX


def problems_for(summary: Summary, endpoint: str) -> list[Problem]:
    """Why the file cannot be a batch for this endpoint."""
    return summary.problems + [
        Problem("mismatched_url", f"the url is {url}, but the batch's endpoint is {endpoint}", line, "url")
        for url, line in summary.urls.items()
        if url != endpoint
    ]
