"""Writes a project into the current folder, and finds what it is deployed as."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.repositories import Choices
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions

Files = Mapping[str, str | bytes]
DJANGO = {
    "manage.py": "",
    "Procfile": "web: gunicorn shop.wsgi",
    "shop/__init__.py": "",
    "shop/wsgi.py": "import os\nfrom django.core.wsgi import get_wsgi_application\n"
    "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\napplication = get_wsgi_application()",
    "shop/settings.py": "INSTALLED_APPS = []\nROOT_URLCONF = 'shop.urls'\nDATABASES = {'NAME': BASE_DIR / 'dev.db'}",
    "shop/urls.py": "Item.objects.count()",
}
PREDICT = "def predict(batch):\n    return batch\n"


@pytest.fixture(autouse=True)
def _in_a_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")


def find(files: Files, path: str = ".", **options: Any) -> FoundModel:
    for name, content in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return find_project(Path(path), "", Choices(), ProjectOptions(model="churn", **options))


def contents(found: FoundModel) -> dict[str, bytes]:
    return {file.name: file.path.read_bytes() if file.path else file.content for file in found.files}


def sent(found: FoundModel) -> set[str]:
    return contents(found).keys() - {ENTRY, "requirements.txt"}
