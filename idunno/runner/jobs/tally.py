# Counts the outputs and errors of a task.
#
# Rule 1: an error is a row error only if the model succeeds on other rows. So a task fails as a
#         whole if the model rejects all its rows, and their neighbours too if they are few.
from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from idunno.base.causes.cause import Why
from idunno.inputs.common.rows import Bad
from idunno.models.signature import Signature, declares_tensors
from idunno.runner.batching.rejections import is_oom
from idunno.runner.interface.model import BatchRejected, OutputRejected, Rejected

HOPELESS_ROWS: Final = 16


class Tally:
    def __init__(self) -> None:
        self.done = self.errors = 0
        self.out_of_memory: list[int] = []  # row numbers
        self._rejected, self._first = 0, Rejected("")

    def add(self, first: int, count: int, errors: Mapping[int, Bad]) -> None:
        """Count the rows from number `first` on. `errors`: by position among them."""
        self.done, self.errors = self.done + count - len(errors), self.errors + len(errors)
        for position, result in sorted(errors.items()):
            if isinstance(result, Rejected):
                self._rejected, self._first = self._rejected + 1, self._first if self._first.reason else result
                if result.lacks_memory:
                    self.out_of_memory.append(first + position)

    @property
    def is_hopeless(self) -> bool:
        return self._rejected >= HOPELESS_ROWS and not self.done

    @property
    def is_all_rejected(self) -> bool:
        return bool(self._rejected) and not self.done

    def check(self) -> None:
        """Raises BatchRejected if the model rejected rows, and succeeded on none."""
        if self.is_all_rejected:
            error = (OutputRejected if self._first.for_output else BatchRejected)(self._rejected, self._first.reason)
            raise error.because(self._first.kind or error.cause.kind)


def with_advice(error: BatchRejected, signature: Signature) -> BatchRejected:
    """For a task of which no row has succeeded."""
    if error.count < HOPELESS_ROWS or isinstance(error, OutputRejected) or is_oom(error.reason):
        return error
    text = f"every row fails, so the model or its input types are at fault: {error.reason}"
    if error.cause.kind != Why.ENVIRONMENT and not signature.mismatches:  # else the packages are to blame
        by_code = "" if declares_tensors(signature.kind) else ", or convert the columns in a model.py"
        text += f"; compare the input with `idunno models NAME`, and correct it or model.toml{by_code}"
    return BatchRejected(error.count, text)
