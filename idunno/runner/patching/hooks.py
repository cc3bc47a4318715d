"""Wraps the methods of the libraries' estimators when their modules are imported."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType
from typing import Any, Final, Protocol, TypeAlias

from idunno.runner.patching.checking import check

Method: TypeAlias = Callable[..., Any]
METHODS: Final = ("predict", "predict_proba", "decision_function", "score_samples", "inplace_predict", "transform")
_MUTATORS: Final = {
    "sklearn": "",
    "xgboost": "boost update load_model load_config set_param set_attr _set_feature_info",
    "lightgbm": "update rollback_one_iter model_from_string reset_parameter set_leaf_output shuffle_models",
    "catboost": """
        _train _set_trained_model_attributes _base_drop_unused_features _base_shrink _deserialize_model _load_model
        _load_from_stream _sum_models set_feature_names set_leaf_values set_probability_threshold set_scale_and_bias
    """,
}
"""By library: the methods that change a model's native memory, which no snapshot sees."""
LIBRARIES: Final = frozenset(_MUTATORS)


class Handler(Protocol):
    """What the wrapped methods call."""

    def call(self, library: Method, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any: ...

    def on_change(self, changed: Any) -> None: ...


accelerator: Handler | None = None
"""None: the wrappers only pass their calls on."""
_wrapped: set[type] = set()


def install() -> None:
    """Call it before a model is loaded, since code may keep a bound method."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _FINDER)
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in LIBRARIES and module is not None:
            _wrap_classes(module)


def bypassed() -> AbstractContextManager[object]:
    """Within it, this thread's calls go to the library."""
    return nullcontext() if accelerator is None else check()


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _wrap_classes(module)


class _Finder:
    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name.partition(".")[0] in LIBRARIES else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


_FINDER: Final = _Finder()


def _wrap_classes(module: ModuleType) -> None:
    """Also those without a compiled form, so that the report shows their time."""
    classes = [one for one in list(vars(module).values()) if issubclass(type(one), type)]
    owners = {base for one in classes if hasattr(one, "fit") or one.__name__ == "Booster" for base in one.__mro__}
    for owner in owners - _wrapped:
        if (library := owner.__module__.partition(".")[0]) in LIBRARIES:
            _wrapped.add(owner)
            for name in (*METHODS, *_MUTATORS[library].split()):
                found, wrap = vars(owner).get(name), _accelerated if name in METHODS else _invalidating
                if isinstance(found, FunctionType):
                    setattr(owner, name, wrap(found))
                elif found is not None and hasattr(found, "fn"):  # scikit-learn's `available_if`
                    found.fn = wrap(found.fn)


def _accelerated(library: Method) -> Method:
    @wraps(library)
    def method(*arguments: Any, **keywords: Any) -> Any:
        if accelerator is None or not arguments:
            return library(*arguments, **keywords)
        return accelerator.call(library, arguments, keywords)

    return method


def _invalidating(library: Method) -> Method:
    @wraps(library)
    def method(self: Any, *arguments: Any, **keywords: Any) -> Any:
        try:
            return library(self, *arguments, **keywords)
        finally:
            if accelerator is not None:
                accelerator.on_change(self)

    return method
