# Tells the node what would end an exception of a model's code, in case it fails the deploy.
#
# Rule 1: an exception's class and fields decide. Its message counts only if a library wrote it.
from __future__ import annotations

import opcode
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.ipc import refusals
from idunno.ipc.control import WORKING_FOLDER
from idunno.models.findings import Gain
from idunno.models.hosted.link_advice import Advice
from idunno.runner.interface.network_errors import chain_of, network_advice
from idunno.sandbox.child import restrictions

_MISSING_LIBRARY: Final = re.compile(r"lib(GL|glib|gthread|gomp|sndfile)\S*: cannot open shared object")
"""The dynamic linker's words, for the libraries that a generated image has."""
_OF_THE_SETUP: Final = (ImportError, ModuleNotFoundError, FileNotFoundError, PermissionError, OSError, LookupError)
"""Without their other subclasses, such as KeyError. NLTK raises LookupError for missing data."""
_reported: set[Advice] = set()


def report_cause(advice: Advice) -> None:
    """Its text is left out, since the error or the log has it."""
    cause = advice._replace(text="")
    if not restrictions.own_folder or cause in (Advice(), *_reported) or len(_reported) >= refusals.REFUSALS_MAX:
        return
    _reported.add(cause)
    with suppress(OSError):  # the disk is full, and the exception itself matters more
        refusals.append(restrictions.own_folder, cause)


def report_exception(error: BaseException) -> None:
    for advice in causes_of(error):
        report_cause(advice)


def causes_of(error: BaseException) -> Iterator[Advice]:
    errors, of_libraries = chain_of(error), library_errors(error)
    for one in errors:
        if isinstance(one, ModuleNotFoundError) and isinstance(one.name, str):
            yield Advice(gain=Gain.IMPORTED, subject=one.name.partition(".")[0])
    if any(isinstance(one, ImportError | OSError) and _MISSING_LIBRARY.search(str(one)) for one in of_libraries):
        yield Advice(gain=Gain.SYSTEM_PACKAGES)
    if (advice := network_advice(of_libraries)).text:
        yield advice
    elif any(map(_is_of_the_setup, errors)):
        yield Advice(gain=Gain.OWN_IMAGE)


def library_errors(error: BaseException) -> list[BaseException]:
    """Those of its chain whose message counts. idunno's own quote the model's."""
    return [one for one in chain_of(error) if not (isinstance(one, IdunnoError) or _is_raised_by_model(one))]


def _is_raised_by_model(error: BaseException) -> bool:
    """An error of native code also ends in the model's frame, but at a call or an import."""
    if (last := error.__traceback__) is None:
        return False
    while last.tb_next is not None:
        last = last.tb_next
    code = last.tb_frame.f_code
    return WORKING_FOLDER in code.co_filename and opcode.opname[code.co_code[last.tb_lasti]] == "RAISE_VARARGS"


def _is_of_the_setup(error: BaseException) -> bool:
    return type(error) in _OF_THE_SETUP or str(getattr(error, "sqlite_errorname", "")).startswith("SQLITE_CANTOPEN")
