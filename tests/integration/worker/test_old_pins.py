"""Pins without a wheel, with the real pip and a folder of tiny wheels as its index."""

from __future__ import annotations

import hashlib
import sys

import pytest

from idunno.models.findings import Gain, Remedy, findings_of
from idunno.models.requirements import FIT, PREFER, RELAX
from idunno.runner import relaxed
from idunno.worker.environments.progress import Progress
from idunno.worker.hosting.model_code import Unresolvable
from tests.integration.worker.support import Store, installed, worker
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.slow

INDEX = """low 1.0,2.0,3.0
top 2.0,3.0 low>=2
stuck 1.0,1.1 low<1
stuck 1.2,2.0 unbuilt
numpy 1.23.2,1.26.4,2.1.0
scikit_learn 1.1.3,1.5.0 numpy
modern 1.0 numpy>=2
flask 1.0.2,1.1.2,3.0 jinja2
flask 1.1.4 jinja2<3
jinja2 2.11,3.0.3,3.1 markupsafe
markupsafe 2.1.2"""


@pytest.fixture
def node(tmp_path):
    for name, versions, *needs in map(str.split, INDEX.splitlines()):
        for version in versions.split(","):
            wheel(tmp_path / "index", name, version, *needs)
    store = Store()
    return store, worker(tmp_path / "n1", store, PIP_NO_INDEX="1", PIP_FIND_LINKS=str(tmp_path / "index"))


async def resolved(node, *lines):
    names = await installed(node[1], [node[0].file("requirements.txt", "\n".join(lines).encode())])
    return " ".join(name.removesuffix(".dist-info") for name in names if name.endswith(".dist-info"))


@pytest.mark.parametrize("mode", ["", FIT])
async def test_all_pins_without_a_wheel_fail_at_once_and_for_good(node, mode):
    with pytest.raises(Unresolvable, match=r"for top==1, numpy<1\.20, unbuilt==1 .*--relax.*pip wheel") as raised:
        await resolved(node, mode, "top==1", "low==1.0", "numpy<1.20", "unbuilt==1", "other; os_name == 'nt'")
    assert [one.remedy for one in findings_of(raised.value)] == [Remedy(container=Gain.ANY_PACKAGES, relax=True)]


async def test_without_relax_no_pin_moves_in_a_conflict(node):
    with pytest.raises(Unresolvable, match=r"top 2\.0 needs low>=2.*--relax"):
        await resolved(node, FIT, "top==2.0", "low==1.0")


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([RELAX, "top==1", "low==1.0", "numpy==1.26.4"], "low-2.0 numpy-1.26.4 top-2.0"),
        ([RELAX, "top==9", "constraint: low<2"], "low-2.0 top-3.0"),
        ([RELAX, "flask==1.1.4", "jinja2==2.11"], "flask-1.1.2 jinja2-3.0.3 markupsafe-2.1.2"),
        ([RELAX, "flask==1.0.2", "jinja2==3.1"], "flask-1.1.2 jinja2-3.0.3 markupsafe-2.1.2"),
        ([RELAX, "low==1.0; python_version < '3.9'"], "low-1.0"),
        ([RELAX, "top==2.0", "constraint: low<0"], "top-2.0"),
        ([RELAX, "scikit-learn==0.24", f"{PREFER}scikit-learn==1.5.0"], "numpy-2.1.0 scikit_learn-1.5.0"),
        ([FIT, "scikit-learn", f"{PREFER}scikit-learn==0.22.1"], "numpy-1.26.4 scikit_learn-1.1.3"),
        ([FIT, "scikit-learn==1.5.0", f"{PREFER}scikit-learn==1.1.3"], "numpy-2.1.0 scikit_learn-1.5.0"),
        ([FIT, "top==2.0", f"{PREFER}low==1.0"], "low-2.0 top-2.0"),
        (["scikit-learn==1.1.3"], "numpy-1.26.4 scikit_learn-1.1.3"),
        (["scikit-learn==1.1.3", "modern"], "modern-1.0 numpy-2.1.0 scikit_learn-1.1.3"),
    ],
)
@pytest.mark.sampled_in_ci
async def test_the_nearest_releases_that_work_together_are_taken(node, lines, expected):
    assert await resolved(node, *lines) == expected


async def test_a_private_package_is_neither_moved_nor_replaced_by_a_namesake(node, tmp_path):
    digest = hashlib.sha256((tmp_path / "index/low-2.0-py3-none-any.whl").read_bytes()).hexdigest()
    assert await resolved(node, RELAX, f"low==2.0 --hash=sha256:{digest}") == "low-2.0"
    for version, why in (("1.0", "hash"), ("1.5", "no wheel")):
        with pytest.raises(Unresolvable, match=why):
            await resolved(node, RELAX, f"low=={version} --hash=sha256:{digest}")


async def test_each_change_is_told(node, tmp_path, monkeypatch):
    content = f"{RELAX}\nstuck==1.0\nlow==1.0\nnever==4\n".encode()
    (tmp_path / "requirements.txt").write_bytes(content)
    async with node[1].held([node[0].file("requirements.txt", content)], Progress()) as (environment, _):
        with monkeypatch.context() as patch:
            patch.setattr(sys, "path", [environment.folder, *(one for one in sys.path if "site-packages" not in one)])
            changed, left_out, advice = relaxed.changes(tmp_path)
    assert changed.endswith("changed stuck==1.0 to 1.2")
    assert "never==4, unbuilt:" in left_out
    assert "pip wheel" in advice
