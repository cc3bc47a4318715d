"""Gives a model's process its variables and secrets."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec.structs import replace

from idunno.base import text
from idunno.ipc.masking import Mask
from idunno.ipc.thread_variables import owners_variable
from idunno.models.hosted.variables import checked_variables
from idunno.models.kinds.run_files import RunFiles
from idunno.models.signature import Signature


def variables_of(folder: Path) -> dict[str, str]:
    """The plain variables of a model. Raises InvalidArgument."""
    return checked_variables(RunFiles.in_folder(folder).variables())


def set_variables(
    folder: Path,
    secrets: Mapping[str, str],
    name_variables: Mapping[str, str],
    name_secrets: Mapping[str, str],
    ceded: Collection[str] = (),
) -> str:
    """Call this only in a process of the model's own, before its code is imported. Returns the name
    of the variable that sets its threads, if it has one."""
    variables = take_variables(folder, secrets, name_variables, name_secrets, ceded)
    if "OMP_NUM_THREADS" in variables:  # or the node's value would override it in PyTorch
        variables.setdefault("MKL_NUM_THREADS", variables["OMP_NUM_THREADS"])
    os.environ.update(variables)
    time.tzset()
    return owners_variable(variables)


def take_variables(
    folder: Path,
    secrets: Mapping[str, str],
    name_variables: Mapping[str, str],
    name_secrets: Mapping[str, str],
    ceded: Collection[str] = (),
) -> dict[str, str]:
    """All variables of a model. From now on, this process masks the secrets in its errors."""
    files = RunFiles.in_folder(folder)
    checked_variables(files.variables())
    hidden = [*secrets.values(), *name_secrets.values()]
    text.MASKS[:] = [Mask(hidden).text] if hidden else []
    return {**files.variables({**name_variables, **name_secrets}, ceded), **secrets}


def published(signature: Signature, folder: Path, secrets: Mapping[str, str]) -> Signature:
    """A new signature as every user may read it. A mask in other fields, such as the names of
    columns, would change the outputs."""
    return replace(
        signature,
        variables=tuple(name for name in variables_of(folder) if name not in secrets),
        description=text.masked(signature.description),
        warnings=tuple(map(text.masked, signature.warnings)),
        samples={name: value for name, value in signature.samples.items() if text.masked(repr(value)) == repr(value)},
    )
