"""Runs scikit-learn's own installed tests with every object compiled at its first call.

This is `scripts/test --sklearn`. Its arguments go to pytest.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from pathlib import Path

import pytest
import sklearn

from tests.unit.plugins.runtimes.in_place.observations import accelerated

ROOT = Path(sklearn.__file__).parent
SUITES = {
    ".": ["discriminant_analysis", "pipeline"],
    "compose": ["column_transformer", "target"],
    "ensemble": ["forest", "gradient_boosting", "iforest", "stacking", "voting"],
    "ensemble/_hist_gradient_boosting": ["gradient_boosting"],
    "feature_extraction": ["dict_vectorizer", "text"],
    "feature_selection": ["base", "feature_select", "from_model", "rfe", "variance_threshold"],
    "impute": ["common", "impute"],
    "linear_model": ["base", "coordinate_descent", "logistic", "ridge", "sgd"],
    "linear_model/_glm": ["glm"],
    "model_selection": ["classification_threshold"],
    "preprocessing": ["common", "data", "encoders", "function_transformer", "label", "target_encoder"],
    "svm": ["svm"],
    "tree": ["tree"],
}
"""By package, the test modules of the supported classes and of their usual wrappers."""
COUNTING = ("test_iforest_chunks_works", "test_raw_predict_is_called_with_custom_scorer")
"""These count the calls of private functions, which the check of a form also makes."""


class Acceleration:
    """The pytest plug-in. A test also fails if a form is found to differ from its library."""

    def __init__(self) -> None:
        self.calls, self.compiled = Counter(), Counter()

    def pytest_addoption(self, parser: pytest.Parser) -> None:
        parser.addoption("--plain", action="store_true", help="do not accelerate, to see whether a test fails anyway")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item):
        if item.config.getoption("plain"):
            return (yield)
        if item.name.startswith(COUNTING):
            pytest.skip("it counts the calls of a private function")
        with accelerated() as accelerator:
            try:
                return (yield)
            finally:
                for part in accelerator.usage.parts():
                    self.calls[part.name] += part.calls
                    self.compiled[part.name] += part.compiled_calls

    def pytest_terminal_summary(self, terminalreporter) -> None:
        terminalreporter.section(f"{self.compiled.total():,} of {self.calls.total():,} calls were compiled")
        for name, calls in sorted((+self.calls).items()):
            terminalreporter.line(f"{self.compiled[name]:>8,} of {calls:>8,}  {name}")


if __name__ == "__main__":
    os.environ["SKLEARN_SKIP_NETWORK_TESTS"] = "1"
    files = [str(ROOT / package / "tests" / f"test_{name}.py") for package, names in SUITES.items() for name in names]
    options = ["-q", "--disable-warnings", "-p", "no:cacheprovider", "-c", os.devnull]
    options += [f"--rootdir={ROOT}", f"--confcutdir={ROOT}"]
    sys.exit(pytest.main([*options, *files, *sys.argv[1:]], plugins=[Acceleration()]))
