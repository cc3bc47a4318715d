"""Makes `fork` the default start method of `multiprocessing`, which it was until Python 3.13.

The other methods start a new interpreter. That lacks the packages that the node lends, and what
`load` has put into the model's globals, and a pool then replaces its dying workers for ever."""

from __future__ import annotations

from typing import Any

from idunno.sandbox.child.after_import import after_import


def fork_by_default() -> None:
    after_import({"multiprocessing.context": _set_default})


def _set_default(context: Any) -> None:
    # `set_start_method` works only once, so the model's own call of it would fail.
    default = context._default_context
    default._default_context = context.ForkContext()
