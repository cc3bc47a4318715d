# A model as the Hugging Face Hub has it: weights beside configuration files, and no code. The same
# rules select its files on the hub and in a local folder.
#
# Rule 1: a kind decides from names, sizes and small files. So an unsupported model is refused
#         before its weights are downloaded.
from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.models.columns import listed

CONFIG: Final = "config.json"
SMALL_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit on a configuration file. One with 21,000 labels has 2 MB."""


@dataclass(frozen=True, slots=True)
class Repository:
    name: str
    """For messages: "hf:ORG/NAME", or a path."""
    sizes: Mapping[str, int]
    """Of all its files, by name."""
    read: Callable[[str], bytes]
    """The content of a small file."""
    task: str = ""
    """The hub's `pipeline_tag`. It is only a hint, and a folder has none."""
    folder: Path | None = None
    """Where its files are, if they are on this machine."""

    def json(self, name: str) -> Any:
        """A configuration file; {} if there is none. Raises InvalidArgument."""
        if name not in self.sizes:
            return {}
        if self.sizes[name] > SMALL_BYTES_MAX:
            raise InvalidArgument(f"{name} of {self.name} has more than {SMALL_BYTES_MAX >> 20} MiB")
        content = self.read(name)
        try:
            return json.loads(content)
        except (ValueError, RecursionError) as error:
            raise InvalidArgument(f"{name} of {self.name} is not valid JSON: {error}") from error


def config_of(repository: Repository, name: str = CONFIG) -> dict[str, Any]:
    """A configuration file; {} unless it holds an object. Raises InvalidArgument."""
    return config if isinstance(config := repository.json(name), dict) else {}


@dataclass(frozen=True, slots=True)
class Choices:
    """What the user has chosen at deploy."""

    task: str = ""
    quantize: str = ""
    options: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def of(cls, task: str, quantize: str, options: Mapping[str, object]) -> Choices:
        """With the options as they are written on the command line. Raises InvalidArgument."""
        try:
            texts = {name: one if isinstance(one, str) else json.dumps(one) for name, one in options.items()}
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"an option must be a string, a number or a boolean: {error}") from None
        return cls(task, quantize, dict(sorted(texts.items())))

    def __bool__(self) -> bool:
        return bool(self.task or self.quantize or self.options)

    def __str__(self) -> str:
        """The flags that were given."""
        given = {"--task": self.task, "--quantize": self.quantize, "--option": self.options}
        return " or ".join(flag for flag, value in given.items() if value)

    def check_options(self, *known: str) -> None:
        """Raises InvalidArgument."""
        if unknown := [name for name in self.options if name not in known]:
            has = f"its options are {', '.join(known)}" if known else "it has none"
            raise InvalidArgument(f"this model has no option {listed(unknown)}: {has}")


@dataclass(frozen=True, slots=True)
class Conversion:
    """Work that is done once for a deploy, in a worker's sandbox, with packages of its own."""

    function: str
    """"module:function". It takes the folder of the selected files, an empty folder for the files
    that it makes, and the settings."""
    requirements: Sequence[str]
    replaces: Sequence[str]
    """The selected files that the model does not need afterwards."""
    why: str
    """For the user, as in "exporting it to ONNX with PyTorch"."""


@dataclass(frozen=True, slots=True)
class Selection:
    """What a kind needs of a repository."""

    files: Sequence[str]
    settings: Mapping[str, Any] = field(default_factory=dict)
    """JSON values, which `load` gets as `Setup.settings`."""
    requirements: Sequence[str] = ()
    notes: Sequence[str] = ()
    conversion: Conversion | None = None
