"""Finds the servers that a project calls, such as a language model's API."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.models.needs.code import Code
from idunno.models.needs.downloads import downloads_of

HTTPS: Final = 443
_CLIENTS: Final = (
    r"(langchain_)?(openai|anthropic|groq|cohere|mistralai|pinecone|google_genai|gtts|googletrans|deep_translator)\..*"
    r"|google\.(generativeai|genai)\..*|huggingface_hub\.InferenceClient|.*\.(recognize_google|HuggingFaceEndpoint)"
)
_REQUESTS: Final = r"(requests|httpx)\.(get|post|put)|urllib\.request\.urlopen"
_URL: Final = re.compile(r"http(s?)://(?:[^/@]*@)?([\w.-]+)(?::([0-9]{1,5}))?(/|$)")


class Service(NamedTuple):
    """A server, and a module that calls it."""

    name: str
    port: int  # 0: it is not known
    file: str


def services_of(code: Code) -> list[Service]:
    """One for each port."""
    return list({one.port: one for one in _services(code)}.values())


def api_keys(code: Code) -> list[str]:
    """The variables from which it reads them."""
    calls = code.calls(r"os\.(getenv|environ\.get)")
    return sorted(
        {name for call in calls for name in code.strings(call.argument(0)) if re.fullmatch(r"\w+_API_KEY", name)}
    )


def _services(code: Code) -> Iterator[Service]:
    requests = code.calls(_REQUESTS)
    downloads = {(one.file, one.line) for one in downloads_of(code)} if requests else set()
    for call in (*requests, *code.calls(_CLIENTS)):
        if (call.file, call.node.lineno) in downloads:
            continue
        address = call.argument(0, "url") if call in requests else call.argument(None, "base_url")
        urls = list(filter(None, map(_URL.match, code.patterns(address))))
        for url in urls:
            if url[2] not in ("localhost", "127.0.0.1", "0.0.0.0"):  # that may be the app itself
                yield Service(url[2], int(url[3] or (HTTPS if url[1] else 80)), call.file)
        if address is None:
            yield Service(f"the API of {call.name}", HTTPS, call.file)
        elif not urls:
            yield Service("a URL", 0, call.file)
