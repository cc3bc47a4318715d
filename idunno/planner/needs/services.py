"""Finds the servers that a project calls, such as a language model's API."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.base.sockets.link_local import is_closed
from idunno.models.hosted.link_advice import is_service_name
from idunno.models.kinds.code_paths import UNKNOWN
from idunno.models.kinds.syntax_trees import nodes_of, walk
from idunno.planner.needs.code import Call, Code, dotted
from idunno.planner.needs.downloads import downloads_of

HTTPS: Final = 443
OLLAMA_PORT: Final = 11434
HUB_CLIENTS: Final = r"huggingface_hub\.\w*InferenceClient|.*\.HuggingFace(Endpoint\w*|Hub)|gradio\.(Interface\.)?load"
_OLLAMA: Final = r"ollama\.\w+|(langchain|llama_index).*\.\w*Ollama\w*"
_OF_ONE_PROVIDER: Final = (
    r"(langchain_)?(openai|anthropic|groq|cohere|mistralai|pinecone|google_genai|gtts|googletrans|deep_translator)\..*"
    r"|(youtube_transcript_api|edge_tts|replicate|together)\..*"
)
_CLIENTS: Final = (
    r"google\.(generativeai|genai)\..*|(langchain|llama_index).*\.(Chat)?(OpenAI|Groq)(Embeddings?)?|.*\.recognize_google"
    rf"|{_OF_ONE_PROVIDER}|{HUB_CLIENTS}|{_OLLAMA}"
)
_ONLY_DATA: Final = r".*\.(types|messages)\..*|.*(Message|Messages|Param|Error|Exception|Config|Settings)"
"""The classes of a client's library that call nothing."""
_DEFAULT_KEYS: Final = {
    "OPENAI_API_KEY": r"(openai|langchain|llama_index).*\.(Async|Chat)?OpenAI(Embeddings?)?",
    "GROQ_API_KEY": r"(groq|langchain|llama_index).*\.(Async|Chat)?Groq",
    "ANTHROPIC_API_KEY": r"(anthropic|langchain|llama_index).*\.(Async|Chat)?Anthropic",
    "GOOGLE_API_KEY": r"langchain_google_genai\.\w*GenerativeAI\w*",
}
"""The variables that clients read if they are given no key."""
_REQUESTS: Final = r"(requests|httpx)\.(get|post|put)|urllib\.request\.urlopen"
_INPUT_URL: Final = re.compile(r"(.*[._])?(image|img|photo|audio|video|pdf|doc|document|file)_?urls?")
_ONLY_SHOWS: Final = re.compile(r"print|len|str|streamlit\..*|.*\.(append|debug|info|redirect|jsonify|\w+Response)")
_LOCAL: Final = ("localhost", "127.0.0.1", "0.0.0.0")
"""These may be the app itself."""
_MAY_SERVE: Final = ("fastapi", "flask", "uvicorn", "subprocess")
_URL: Final = re.compile(r"http(s?)://(?:[^/@]*@)?([\w.-]+)(?::([0-9]{1,5}))?(/|$)")


class Service(NamedTuple):
    """A server, and a module that calls it."""

    name: str
    port: int  # 0: it is not known
    file: str


def services_of(code: Code, packages: str = "") -> list[Service]:
    """One for each port, and for each host that may be a deployment. `packages`: a text that
    names the installed ones."""
    inputs = list(_inputs_by_url(code))
    others = [one for one in _services(code, packages) if (one.port or not inputs) and one.name not in _LOCAL]
    return list({(one.port, is_service_name(one.name) and one.name): one for one in (*inputs, *others)}.values())


def local_services_of_page(code: Code) -> list[Service]:
    """What Gradio or Streamlit calls at localhost, unless its code may start that server itself."""
    if not any(map(code.importers, ("gradio", "streamlit"))) or any(map(code.importers, _MAY_SERVE)):
        return []
    return list({one.port: one for one in _services(code) if one.name in _LOCAL and one.port != OLLAMA_PORT}.values())


def api_keys(code: Code) -> list[str]:
    """The variables from which it reads them, unless it sets them itself."""
    names = {name for call in code.calls(r"os\.(getenv|environ\.get)") for name in code.strings(call.argument(0))}
    for name, pattern in _DEFAULT_KEYS.items():
        if any(call.argument(None, "api_key", name.lower()) is None for call in code.calls(pattern)):
            names.add(name)
    items = [node for node in code.nodes if isinstance(node, ast.Subscript) and dotted(node.value).endswith("environ")]
    names.update(name for node in items for name in code.strings(node.slice))
    for node in code.nodes:
        if isinstance(node, ast.Assign) and node.targets[0] in items and "env" not in ast.unparse(node.value):
            names = {name for name in names if name not in ast.unparse(node.targets[0])}
    return sorted(name for name in names if re.fullmatch(r"\w+_API_(KEY|TOKEN)", name))


def _services(code: Code, packages: str = "") -> Iterator[Service]:
    requests = code.calls(_REQUESTS)
    downloads = {(one.file, one.line) for one in downloads_of(code)} if requests else set()
    for call in (*requests, *_client_calls(code, packages)):
        if (call.file, call.node.lineno) in downloads:
            continue
        address = call.argument(0, "url") if call in requests else call.argument(None, "base_url")
        urls = list(filter(None, map(_URL.match, code.patterns(address))))
        for url in urls:
            if not is_closed(url[2]):  # no port would open it
                yield Service(url[2], int(url[3] or (HTTPS if url[1] else 80)), call.file)
        if re.fullmatch(_OLLAMA, call.name):
            yield Service("Ollama", int(urls[0][3] or HTTPS) if urls else OLLAMA_PORT, call.file)
        elif address is None:
            yield Service(f"the API of {_library_of(call)}", HTTPS, call.file)
        elif not urls:
            yield Service("a URL", 0, call.file)


def _client_calls(code: Code, packages: str) -> Iterator[Call]:
    """Without those of an optional client that is not installed."""
    installed = packages.lower().replace("-", "_")
    for call in code.calls(_CLIENTS):
        library = call.name.partition(".")[0]
        is_absent = library not in installed and library in _tried_imports(code.trees[call.file])
        if not (is_absent or re.fullmatch(_ONLY_DATA, call.name)):
            yield call


def _tried_imports(tree: ast.Module) -> Iterator[str]:
    """The libraries that a module imports within a `try` that is there for a failed import."""
    for block in nodes_of(tree, ast.Try):
        caught = " ".join(ast.unparse(one.type) for one in block.handlers if one.type)
        if re.search("ImportError|ModuleNotFoundError", caught):
            for node in (node for statement in block.body for node in walk(statement)):
                if isinstance(node, ast.Import):
                    yield from (one.name.partition(".")[0] for one in node.names)
                elif isinstance(node, ast.ImportFrom) and node.module:
                    yield node.module.partition(".")[0]


def _library_of(call: Call) -> str:
    """For a library with clients of many providers, the client itself."""
    library, _, rest = call.name.partition(".")
    if library == "google":
        return f"{library}.{rest.partition('.')[0]}"
    return library if re.fullmatch(_OF_ONE_PROVIDER, call.name) else call.name.rpartition(".")[2]


def _inputs_by_url(code: Code) -> Iterator[Service]:
    """Many libraries download an input themselves, as in `classifier(request.image_url)`."""
    for call in code.calls(".*"):
        first = call.argument(0)
        if first is None or not _INPUT_URL.fullmatch(dotted(first)) or _ONLY_SHOWS.fullmatch(call.name):
            continue
        if code.patterns(first) == [UNKNOWN]:
            yield Service(f"the address in {dotted(first)}", HTTPS, call.file)
