# The layout of the tests themselves.
from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

TESTS = Path(__file__).parents[1]
FILES = sorted(path for path in TESTS.rglob("*.py") if path.name != "__init__.py")
FILES_MAX = 20
IMPORT_OF_A_TEST = re.compile(r"^\s*(?:from|import) tests[\w.]*(?:\.| import (?:\w+, )*)test_\w+", re.MULTILINE)
"""Also matches in the programs that tests keep in strings."""


def test_no_module_imports_a_test_module() -> None:
    found = {str(path.relative_to(TESTS)): IMPORT_OF_A_TEST.findall(path.read_text("utf-8")) for path in FILES}
    wrong = {path: imports for path, imports in found.items() if imports}
    assert wrong == {}, "move shared code to tests/support, or to a module beside its only users"


def test_no_folder_has_too_many_files() -> None:
    counts = Counter(path.parent.relative_to(TESTS) for path in FILES)
    assert {str(folder): count for folder, count in counts.items() if count > FILES_MAX} == {}


def test_unit_and_integration_tests_mirror_the_source_tree() -> None:
    folders = {path.parent.relative_to(TESTS) for path in FILES}
    mirrored = [folder for folder in folders if folder.parts[:1] in (("unit",), ("integration",))]
    assert [folder for folder in mirrored if not TESTS.parent.joinpath("idunno", *folder.parts[1:]).is_dir()] == []
