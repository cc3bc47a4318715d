"""From a project's list to its installed packages, with the real pip and tiny wheels."""

from __future__ import annotations

import hashlib
import platform
import sys
from pathlib import Path

import pytest

from idunno.base.errors import ModelFailed
from idunno.models.findings import findings_of
from idunno.models.requirements.indexes import CUDA_NOTICE
from idunno.runner import relaxed
from idunno.worker.environments.progress import Progress
from idunno.worker.hosting.model_code import Unresolvable
from tests.integration.worker.support import Store, worker
from tests.support.samples.package_lists import PRIVATE, PYPI, packages, stored
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.slow

INDEX = """low 1.0,1.0+cpu,2.0,3.0a1
top 1.0 low>=2 spare
spare 1.0,2.0
setuptools 70.0
flask 1.0.2,1.1.2
tqdm 1.0 low spare
tqdm 2.0 low>=2
encoder 1.0 torch
torch 2.0 nvidia-cublas-cu12
nvidia_cublas_cu12 1.0"""


class Project:
    def __init__(self, folder):
        self.folder, self.index, self.root = folder, folder / "index", folder / "project"
        for name, versions, *needs in map(str.split, INDEX.splitlines()):
            for version in versions.split(","):
                wheel(self.index, name, version, *needs)

    def lock(self, *releases, head="", dev=()):
        text = f'lock-version = "1.0"\ndependency-groups = ["dev"]\n{head}\n'
        for release in (*releases, *dev):
            name, version = release.split("-")
            file = self.index / f"{release}-py3-none-any.whl"
            digest = hashlib.sha256(file.read_bytes() if file.exists() else b"").hexdigest()
            text += f'[[packages]]\nname = "{name}"\nversion = "{version}"\nindex = "{PYPI}"\n'
            text += f'wheels = [{{name = "{file.name}", hashes.sha256 = "{digest}"}}]\n'
            text += "marker = \"'dev' in dependency_groups\"\n" if release in dev else ""
        return {"pylock.toml": text}

    async def install(self, files, more_links="", **options):
        store, self.progress = Store(), Progress()
        node = worker(self.folder / "n1", store, PIP_NO_INDEX="1", PIP_FIND_LINKS=f"{self.index} {more_links}")
        found = packages(self.root, files, **options)
        sent = [store.file(one.name, one.path.read_bytes() if one.path else one.content) for one in found.files]
        async with node.held(sent, self.progress) as provided:
            self.environment = folder = provided.environment.folder
            return " ".join(sorted(path.stem for path in Path(folder).glob("*.dist-info")))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


async def test_a_lock_is_installed_whatever_its_packages_declare(project):
    assert await project.install(project.lock("top-1.0", "low-1.0", "flask-1.0.2")) == "flask-1.0.2 low-1.0 top-1.0"


@pytest.mark.parametrize("relax", [False, True])
async def test_a_changed_wheel_is_refused(project, relax):
    lock = project.lock("low-2.0")
    wheel(project.index, "low", "2.0", more={"low/more.py": ""})
    with pytest.raises(Unresolvable, match=r"hash.*pylock\.toml"):
        await project.install(lock, relax=relax)


async def test_a_compiled_wheel_that_the_lock_lacks_needs_relax_or_must_be_brought(project):
    lock, name = project.lock("late-1.0"), f"late-1.0-py3-none-linux_{platform.machine()}.whl"
    built = wheel(project.index, "late", "1.0").rename(project.index / name)
    with pytest.raises(Unresolvable, match=r"hash.*--relax"):
        await project.install(lock)
    assert "late-1.0" in await project.install(lock, relax=True)
    (project.root / "wheels").mkdir()
    built.rename(project.root / "wheels" / name)
    assert await project.install(lock) == "late-1.0"


async def test_an_unlisted_import_yields_to_all_locked_versions(project):
    files = project.lock("low-1.0", dev=["spare-1.0", "flask-1.1.2"]) | {"app.py": "import tqdm"}
    assert await project.install(files) == "low-1.0 spare-1.0 tqdm-1.0"


async def test_relax_moves_only_what_cannot_be_installed(project):
    lock = project.lock("top-1.0", "low-1.0", "spare-0.5")
    with pytest.raises(Unresolvable, match=r"spare==0\.5.*--relax"):
        await project.install(lock)
    assert await project.install(lock, relax=True) == "low-1.0 setuptools-70.0 spare-1.0 top-1.0"


@pytest.mark.parametrize(
    ("head", "tail"),
    [
        ('requires-python = ">=3.99"', ""),
        ("environments = [\"python_version == '3.99'\"]", ""),
        ("", 'requires-python = ">=3.99"'),
    ],
)
async def test_a_pylock_for_another_python_is_refused(project, head, tail):
    lock = project.lock("low-1.0", head=head)
    lock["pylock.toml"] += tail
    with pytest.raises(Unresolvable, match=rf"3\.99.*Python 3\.{sys.version_info.minor}"):
        await project.install(lock)


async def test_a_lock_of_pipenv_gets_the_dependencies_that_its_system_did_not_need(project, monkeypatch):
    wheel(project.index, "booster", "1.0", "low<2", "spare ; sys_platform == 'linux'")
    lock = '{"_meta": {}, "default": {"booster": {"version": "==1.0"}, "low": {"version": "==2.0"}}}'
    assert await project.install({"Pipfile.lock": lock}) == "booster-1.0 low-2.0 setuptools-70.0 spare-2.0"
    (project.folder / "requirements.txt").write_bytes(stored(packages(project.root, {})))
    monkeypatch.syspath_prepend(project.environment)
    (warning,) = relaxed.changes(project.folder)
    assert "spare" in warning


async def test_other_locks_for_another_python_fail_only_without_a_wheel(project):
    lock = '{"_meta": {"requires": {"python_version": "3.7"}}, "default": {"spare": {"version": "==1.0"}}}'
    assert "spare-1.0" in await project.install({"Pipfile.lock": lock})
    with pytest.raises(Unresolvable, match=rf"3\.7.*Python 3\.{sys.version_info.minor}"):
        await project.install({"Pipfile.lock": lock.replace("1.0", "0.5")})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("--pre\nlow", "low-3.0a1"),
        ("--find-links vendor\nown==1.0", "own-1.0 setuptools-70.0 spare-2.0"),
        ("--no-index -f ./vendor\nown", "own-2.0"),
        (
            "vendor/own-2.0-py3-none-any.whl ; python_version < '3.9'\n"
            "vendor/own-1.0-py3-none-any.whl ; python_version >= '3.9'",
            "own-1.0 setuptools-70.0 spare-2.0",
        ),
    ],
)
async def test_options_and_local_wheels_work_as_with_pip(project, text, expected):
    wheel(project.root / "vendor", "own", "1.0", "spare")
    wheel(project.root / "vendor", "own", "2.0")
    assert expected in await project.install({"requirements.txt": text})


async def test_a_private_index_must_be_one_of_the_workers(project, tmp_path):
    ours = wheel(tmp_path / "ours", "spare", "7.0").parent
    files = {"requirements.txt": f"-f {ours}/\nspare"}
    with pytest.raises(ModelFailed, match="pip config set"):
        await project.install(files)
    assert "spare-7.0" in await project.install(files, more_links=ours)


async def test_a_private_package_that_the_workers_lack_needs_its_index_and_not_relax(project):
    lock = {name: text.replace(PYPI, PRIVATE) for name, text in project.lock("low-7.0").items()}
    with pytest.raises(ModelFailed, match=r"low==7\.0.*extra-index-url") as raised:
        await project.install(lock)
    assert "--relax" not in str(raised.value)
    assert not any(one.remedy.relax for one in findings_of(raised.value))


async def test_indirect_cuda_is_told_and_the_remedy_avoids_it(project):
    assert "nvidia" in await project.install({"requirements.txt": "encoder"})
    assert project.progress.notices == [CUDA_NOTICE]
    wheel(project.root / "wheels", "torch", "1.9+cpu")
    assert "nvidia" not in await project.install({"requirements.txt": "encoder\ntorch==1.9+cpu"})
    assert not project.progress.notices
