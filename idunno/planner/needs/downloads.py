"""Finds the calls with which a project downloads files, and writes code that repeats them."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterator
from itertools import islice, product
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.models.kinds.syntax_trees import nodes_of
from idunno.models.known.weights import WEIGHTS, WEIGHTS_URL
from idunno.planner.needs.code import BY_FILE, Call, Code, dotted

DOWNLOADS_MAX: Final = 50
VARIANTS_MAX: Final = 8
"""Of one call, whose arguments may have several values."""
SPARE_MODELS_MAX: Final = 1
"""With more beside an app's defaults, the printed command fetches only those."""
_BY_NAME: Final = (
    r"(?!torch\.nn\.).*\.(from_pretrained|from_hparams)|sentence_transformers\..*(Transformer|Encoder)"
    r"|huggingface_hub\.\w+_download|whisperx?\.load_model|faster_whisper\.WhisperModel|clip\.load|ultralytics\.[A-Z]\w+"
    r"|torch\.hub\.load|tensorflow_hub\.(load|KerasLayer)|gensim\.downloader\.load|(nltk|stanza|spacy\.cli)\.download"
    r"|tiktoken\.(get_encoding|encoding_for_model)|datasets\.load_dataset|flair\..*\.load|.*\.from_model_id"
    r"|(langchain|llama_index|chromadb|haystack)\w*\..*\.(HuggingFace(Bge|Instruct)?|SentenceTransformers?|FastEmbed)"
    r"(Embeddings?|CrossEncoder|\w+Embedder)|.*\.SentenceTransformerEmbeddingFunction|fastembed\.\w+|keybert\.KeyBERT"
    r"|FlagEmbedding\.\w+|flashrank\.Ranker|gpt4all\.GPT4All"
    r"|langchain.*\.CTransformers|llama_index\..*\.(HuggingFaceLLM|SentenceTransformerRerank)|kagglehub\.\w+_download"
)
"""These take the name of a model, or a path. Without either, they download their default."""
_NAME_KEYWORDS: Final = (
    *("model", "name", "model_name", "model_id", "repo_id", "source", "repo_or_dir"),
    *("model_name_or_path", "pretrained_model_name_or_path", "model_size_or_path"),
)
_PLAIN_WORD: Final = re.compile(r"[A-Za-z_]+|(b?float|u?int|fp|bf)\d\w*|[\d.]+")
_OF_THE_HUB: Final = ("transformers.", "diffusers.", "peft.", "huggingface_hub.")
"""Their models have an owner, or a name such as gpt2 or bert-base-cased."""
_PIPELINE: Final = r"transformers\.(pipelines\.)?pipeline"
_IF_PRETRAINED: Final = r"torchvision\.models\..*|timm\.create_model|doctr\.models\.\w+|open_clip\.create_model\w*"
_UNLESS_UNTRAINED: Final = r"(tensorflow\.)?keras\.applications\.(\w+\.)?[A-Z]\w+"
_ALWAYS: Final = (
    r"easyocr\.Reader|paddleocr\.PaddleOCR|rembg\.new_session|detoxify\.Detoxify|TTS\.api\.TTS|stanza\.Pipeline"
    r"|keras_ocr\.pipeline\.Pipeline|insightface\.app\.FaceAnalysis|kokoro\.KPipeline|pysentimiento\.create_analyzer"
    r"|torchaudio\.pipelines\.\w+\.get_model"
)
_AT_FIRST_USE: Final = r"rembg\.remove|deepface\.DeepFace\.\w+|docling\..*\.DocumentConverter|.*\.decode_predictions"
"""Only a request makes these download."""
_TO_A_FILE: Final = (
    r"urllib\.request\.urlretrieve|(gdown|wget)\.download|.*keras\.utils\.get_file"
    r"|torch\.hub\.(load_state_dict_from_url|download_url_to_file)"
)
_OF_NLTK: Final = {
    r"nltk\..*(word|sent)_tokenize": ("punkt", "punkt_tab"),
    r"nltk\.corpus\.stopwords\.words": ("stopwords",),
    r"nltk\..*WordNetLemmatizer": ("wordnet", "omw-1.4"),
    r"nltk\..*SentimentIntensityAnalyzer": ("vader_lexicon",),
}
"""The data behind a call, for old and new releases."""
_REQUEST: Final = r"(requests|httpx)\.get|urllib\.request\.urlopen"
_DATA_URL: Final = re.compile(r"\.(npy|zip|gz)(\?|$)")
_DECIDES_FILES: Final = re.compile(
    r"revision|subfolder|filename|weights|lang|task|model_file|.*_(dir|folder|root|directory|patterns)"
)
_OF_THE_MACHINE: Final = re.compile(r"device.*|.*token|.*_key|model_kwargs|load_in_\dbit|compute_type")


class Download(NamedTuple):
    """One download in a project's code."""

    file: str
    line: int
    what: str
    code: str = ""
    """A Python program that repeats it, in the app's working directory; "" if none is known."""


class Narrowing(NamedTuple):
    """The values of `--fetch-only`, and the models that they leave out."""

    only: tuple[str, ...] = ()
    spare: tuple[str, ...] = ()


def downloads_of(code: Code, only: Collection[str] = ()) -> list[Download]:
    """`only`: a call that can load one of these models is repeated for no other."""
    found = [*_named_models(code, only), *_built_in_models(code), *_nltk_data(code), *_urls(code)]
    return list({(one.what, one.code): one for one in found}.values())[:DOWNLOADS_MAX]


def narrowed(code: Code, only: Collection[str]) -> Narrowing:
    """Raises InvalidArgument for a model that the code does not name."""
    choices = [_models(code, call) for call in code.calls(f"{_BY_NAME}|{_PIPELINE}")]
    every = list(dict.fromkeys(name for names in choices for name in names))
    if unknown := [name for name in only if name not in every]:
        how = f"choose among {some_of(every, 10)}" if every else "omit it"
        raise InvalidArgument(f"--fetch-only names {some_of(unknown)}, for which the code has no call: {how}")
    fetched = {name for names in choices for name in _chosen(names, only)}
    return Narrowing(tuple(only), tuple(name for name in every if name not in fetched))


def narrowed_to_defaults(code: Code) -> Narrowing:
    """Empty unless `--fetch` would go far beyond them."""
    only, needed = list[str](), set[str]()
    for call in code.calls(f"{_BY_NAME}|{_PIPELINE}"):
        names, argument = _models(code, call), _name_argument(call)
        if argument and len(names) > 1 and _programs(code, call, {}):
            defaults = _chosen(names, code.defaults.values(argument))
            needed.update(defaults)
            only += defaults if len(defaults) == 1 else ()
    narrowing = narrowed(code, dict.fromkeys(only))
    return narrowing if len(narrowing.spare) > SPARE_MODELS_MAX and needed.isdisjoint(narrowing.spare) else Narrowing()


def _chosen(names: list[str], only: Collection[str]) -> list[str]:
    return [name for name in names if name in only] or names


def _name_argument(call: Call) -> ast.expr | None:
    return call.argument(1 if call.name.endswith(".pipeline") else 0, *_NAME_KEYWORDS)


def _models(code: Code, call: Call) -> list[str]:
    """Those that a call may download."""
    argument = _name_argument(call)
    if argument is None or _is_set(call.argument(None, "local_files_only")):
        return []
    remote = [name for name in code.strings(argument) if _is_remote(code, call, name)]
    return [name for name in remote if not _is_stray(code, call, argument, name)]


def _is_stray(code: Code, call: Call, argument: ast.expr, name: str) -> bool:
    """Whether a string only seems to reach a call. Its form cannot tell `cpu` from `base`."""
    if isinstance(argument, ast.Constant) or not _PLAIN_WORD.fullmatch(name):
        return False
    return call.name.startswith(_OF_THE_HUB) or name not in code.separate.values(argument)


def _named_models(code: Code, only: Collection[str]) -> Iterator[Download]:
    loads = code.calls(_BY_NAME)
    has_weights = any(map(WEIGHTS.search, code.files))
    for call in (*loads, *code.calls(_PIPELINE)):
        if _is_set(call.argument(None, "local_files_only")):
            continue
        is_pipeline = call.name.endswith(".pipeline")
        argument = _name_argument(call)
        if argument is None:
            yield from _repeated(code, call, f"the default model of {_short(call)}")
        elif any(
            code.has(one, call.file) or not _is_stray(code, call, argument, one) for one in code.strings(argument)
        ):
            remote = _chosen(_models(code, call), only)
            for name in remote[:VARIANTS_MAX]:
                yield from _repeated(code, call, name, argument)
            yield from (_download(call, name) for name in remote[VARIANTS_MAX:])
        elif not has_weights and not (is_pipeline and loads):  # a pipeline also takes a loaded model
            yield _download(call, f"a model for {_short(call)}")


def _is_remote(code: Code, call: Call, name: str) -> bool:
    if call.name == "nltk.download":
        return not any("nltk_data/" in file for file in code.files)
    if re.fullmatch(r"cpu|cuda(:\d+)?|mps", name):  # a device that has reached the call by mistake
        return False
    cache = f"models--{name.replace('/', '--')}/"
    if code.has(name, call.file) or any(cache in file for file in code.files):
        return False
    return bool(re.fullmatch(r"\w[\w.-]*(/[\w.:@-]+)?|https://[^@?]+", name))


def _built_in_models(code: Code) -> Iterator[Download]:
    calls = [call for call in code.calls(_IF_PRETRAINED) if _is_set(call.argument(None, "pretrained", "weights"))]
    for call in code.calls(_IF_PRETRAINED):
        if any(isinstance(one, ast.Constant) and one.value is True for one in call.node.args):
            calls.append(call)
    for call in code.calls(_UNLESS_UNTRAINED):
        if (weights := call.argument(None, "weights")) is None or "imagenet" in code.strings(weights):
            calls.append(call)
    for call in (*calls, *code.calls(_ALWAYS)):
        yield from _repeated(code, call, f"the weights of {_short(call)}")
    yield from (_download(call, f"the files of {_short(call)}") for call in code.calls(_AT_FIRST_USE))
    if code.importers("chromadb") and not code.calls(_BY_NAME):
        program = (
            "from chromadb.utils import embedding_functions\nembedding_functions.DefaultEmbeddingFunction()(['a'])"
        )
        queries = [call for call in code.calls(r".*\.query") if call.argument(None, "query_texts")]
        yield from (_download(call, "Chroma's default model", program) for call in queries)


def _nltk_data(code: Code) -> Iterator[Download]:
    """What its author has downloaded by hand."""
    used = [(call, names) for pattern, names in _OF_NLTK.items() for call in code.calls(pattern)]
    if not used or code.calls(r"nltk\.(download|data\.path\.\w+)") or any("nltk_data/" in one for one in code.files):
        return
    for call, names in used:
        yield _download(call, names[0], "\n".join(["import nltk", *(f"nltk.download({one!r})" for one in names)]))


def _urls(code: Code) -> Iterator[Download]:
    """Other requests may go to an API. A URL may hold a token, so only its file is shown."""
    to_files = code.calls(_TO_A_FILE)
    for call in code.calls(r"gdown\.download(_folder)?"):
        if call.argument(None, "id") or call.name.endswith("_folder"):
            yield _download(call, f"a file by {_short(call)}")
    for call in (*to_files, *code.calls(_REQUEST)):
        arguments = [*call.node.args, *(one.value for one in call.node.keywords)]
        urls = [text for one in arguments for text in code.strings(one) if re.match(r"https?://[^/]+/", text)]
        for url in urls:
            name = posixpath.basename(url.partition("?")[0])
            is_file = call in to_files or WEIGHTS_URL.search(url) or _DATA_URL.search(url)
            if is_file and not code.has(name, call.file):
                yield _download(call, name if "." in name else f"a file by {_short(call)}")


def _repeated(code: Code, call: Call, what: str, named: ast.expr | None = None) -> list[Download]:
    """`named`: the argument whose value is `what`."""
    programs = _programs(code, call, {named: [repr(what)]} if named else {})
    return [_download(call, what, program) for program in programs or [""]]


def _programs(code: Code, call: Call, known: dict[ast.expr, list[str]]) -> list[str]:
    """One for each value of the arguments. Those that do not change the files may be unknown."""
    function = dotted(call.node.func)
    if not _is_of_library(code, call.file, function):
        return []
    arguments = [known.get(one) or _literals(code, call.file, one) for one in call.node.args]
    for keyword in call.node.keywords:
        if keyword.arg is None or _OF_THE_MACHINE.fullmatch(keyword.arg):
            continue
        values = known.get(keyword.value) or _literals(code, call.file, keyword.value)
        if values or _DECIDES_FILES.fullmatch(keyword.arg):
            arguments.append([f"{keyword.arg}={value}" for value in values])
    lines = (f"{function}({', '.join(given)})" for given in islice(product(*arguments), VARIANTS_MAX))
    return [_with_imports(code, call.file, line) for line in lines]


def _literals(code: Code, file: str, node: ast.expr) -> list[str]:
    """The source of each value that the expression may have, such as `ResNet18_Weights.DEFAULT`."""
    for one in (node, *_assigned(code.trees[file], dotted(node))):
        is_plain = all(isinstance(part, ast.Constant | ast.List | ast.Tuple | ast.Load) for part in ast.walk(one))
        if is_plain or _is_of_library(code, file, dotted(one)):
            return [ast.unparse(one)]
    return [repr(text.replace(f"./{BY_FILE}", ".")) for text in code.strings(node)]


def _assigned(tree: ast.Module, name: str) -> list[ast.expr]:
    """The value of a variable, if it is set only once."""
    assignments = nodes_of(tree, ast.Assign)
    values = [one.value for one in assignments if name and dotted(one.targets[0]) == name]
    return values if len(values) == 1 else []


def _is_of_library(code: Code, file: str, name: str) -> bool:
    if (origin := code.origins[file].get(name.partition(".")[0])) is None:
        return False
    package = origin.name.partition(".")[0]
    # A module such as services/whisper.py does not import itself.
    others = (module for module in code.trees if module != file or not file.endswith(f"/{package}.py"))
    return not any(package in module.removesuffix(".py").split("/") for module in others)


def _with_imports(code: Code, file: str, line: str) -> str:
    names = {node.id for node in ast.walk(ast.parse(line)) if isinstance(node, ast.Name)}
    return "\n".join([*(code.origins[file][name].statement for name in sorted(names)), line])


def _is_set(node: ast.expr | None) -> bool:
    return node is not None and not (isinstance(node, ast.Constant) and not node.value)


def _short(call: Call) -> str:
    return dotted(call.node.func).lstrip(".")


def _download(call: Call, what: str, program: str = "") -> Download:
    return Download(call.file, call.node.lineno, one_line(what, characters_max=120), program)
