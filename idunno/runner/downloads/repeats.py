"""Skips the downloads that code repeats at each start, although it has their files.

The start of `--fetch` leaves a receipt for each such call. It is named by a hash of the arguments,
since a URL may hold a token. A worker skips the same call while its file is unchanged.
An image's Python 3.8 may run this too (client/fetching/container_receipts.py).
"""

from __future__ import annotations

import hashlib
import inspect
import os
import time
from collections.abc import Callable
from contextlib import suppress
from email.message import Message
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from idunno.models.hosted.downloads import OFFLINE_VARIABLE, RECEIPTS
from idunno.sandbox.child.after_import import after_import

if TYPE_CHECKING:
    from typing import TypeAlias

    Arguments: TypeAlias = dict[str, Any]
    Handler: TypeAlias = Callable[["Downloader", Arguments, Callable[[], Any]], Any]


class Downloader(NamedTuple):
    """A library's function that always asks the network."""

    name: str  # in its module
    identity: tuple[str, ...]  # the parameters that say what goes where
    file_of: Callable[[Arguments, Any], Any]  # from the arguments and the result; false: it has failed
    result_of: Callable[[str], Any]  # from the file


def _nltk_folder(arguments: Arguments, has_succeeded: bool) -> Any:
    return has_succeeded and (arguments.get("download_dir") or os.path.expanduser("~"))


DOWNLOADERS: Final = {
    "urllib.request": Downloader(
        "urlretrieve", ("url", "filename", "data"), lambda _, result: result[0], lambda file: (file, Message())
    ),
    "torch.hub": Downloader("download_url_to_file", ("url", "dst"), lambda given, _: given["dst"], lambda _: None),
    "gdown.download": Downloader("download", ("url", "output", "id"), lambda _, result: result, str),
    "wget": Downloader("download", ("url", "out"), lambda _, result: result, str),
    "nltk.downloader": Downloader("download", ("info_or_id", "download_dir"), _nltk_folder, lambda _: True),
}


class Receipts:
    """Those in a process's home. `folder`: the model's."""

    def __init__(self, home: Path, folder: Path) -> None:
        self._path = home / RECEIPTS
        places = {str(home): "<home>", str(folder): "<folder>"}  # they differ in each process
        self._places = sorted(places.items(), reverse=True)  # the inner one first
        self._began_ns = time.time_ns()

    def record_downloads(self) -> None:
        _intercept(self._record)

    def skip_downloads(self, *, has_network: bool) -> None:
        """With a network, only the first call is skipped: a later one may want a newer file."""
        _intercept(partial(self._skip, only_once=has_network))
        if os.environ.get(OFFLINE_VARIABLE) == "1":  # `login` would fail, since it asks the hub
            after_import({"huggingface_hub._login": lambda module: setattr(module, "login", lambda *_, **__: None)})

    def _record(self, downloader: Downloader, arguments: Arguments, download: Callable[[], Any]) -> Any:
        result = download()
        if isinstance(file := downloader.file_of(arguments, result), (str, os.PathLike)):
            content = os.fsencode(self._portable(file))
            self._path.mkdir(parents=True, exist_ok=True)
            if os.path.isfile(file):
                self._forget(content)
            self._receipt(downloader, arguments).write_bytes(content)
        return result

    def _forget(self, content: bytes) -> None:
        """Remove the receipts of earlier downloads to the same file."""
        for receipt in self._path.iterdir():
            with suppress(FileNotFoundError):  # another thread was faster
                if receipt.read_bytes() == content:
                    receipt.unlink()

    def _skip(
        self, downloader: Downloader, arguments: Arguments, download: Callable[[], Any], *, only_once: bool
    ) -> Any:
        receipt = self._receipt(downloader, arguments)
        if not (file := self._unchanged_file(receipt)):
            return download()
        if only_once and os.path.isfile(file):
            receipt.unlink(missing_ok=True)
        return downloader.result_of(file)

    def _unchanged_file(self, receipt: Path) -> str:
        try:
            file = os.fsdecode(receipt.read_bytes())
            for path, name in self._places:
                file = file.replace(name, path)
            return file if os.path.isdir(file) or os.stat(file).st_mtime_ns <= self._began_ns else ""
        except FileNotFoundError:
            return ""

    def _receipt(self, downloader: Downloader, arguments: Arguments) -> Path:
        identity = [self._portable(arguments.get(name)) for name in downloader.identity]
        return self._path / hashlib.sha256(ascii(identity).encode()).hexdigest()

    def _portable(self, value: object) -> str:
        text = str(value)
        for path, name in self._places:
            text = text.replace(path, name)
        return text


def _intercept(handler: Handler) -> None:
    after_import({module: partial(_patch, handler, downloader) for module, downloader in DOWNLOADERS.items()})


def _patch(handler: Handler, downloader: Downloader, module: Any) -> None:
    if (original := getattr(module, downloader.name, None)) is None:
        return

    @wraps(original)
    def intercepted(*arguments: Any, **keywords: Any) -> Any:
        given = inspect.signature(original).bind(*arguments, **keywords).arguments
        return handler(downloader, given, partial(original, *arguments, **keywords))

    setattr(module, downloader.name, intercepted)
