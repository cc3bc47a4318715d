"""Wraps the methods of the libraries' estimators when their modules are imported."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from types import FunctionType, ModuleType
from typing import Any, Final, Protocol, TypeAlias

from idunno.plugins.runtimes.interface.compiling import checking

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

    def unaccelerated(self, function: Method, *arguments: Any) -> Any: ...

    def on_change(self, changed: Any) -> None: ...


accelerator: Handler | None = None
"""None: the wrappers only pass their calls on."""
_wrapped: set[type] = set()


def patches() -> dict[str, Callable[[ModuleType], None]]:
    """To install before a model is loaded, since code may keep a bound method."""
    return {f"{library}.*": _wrap_classes for library in LIBRARIES}


def bypassed() -> AbstractContextManager[object]:
    """Within it, this thread's calls go to the library, for a comparison."""
    return nullcontext() if accelerator is None else checking.check()


def unaccelerated(function: Method, *arguments: Any) -> Any:
    """Call a function as `accelerate = false` would."""
    return function(*arguments) if accelerator is None else accelerator.unaccelerated(function, *arguments)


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
