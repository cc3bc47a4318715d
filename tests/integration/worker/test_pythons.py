"""The choice of a version's Python, with the real pip and a folder of tiny wheels as its index.

These workers have no other interpreter. They store their choice before they look for one.
"""

import json
import shlex
from contextlib import suppress

import msgspec
import pytest

from idunno.models import objects
from idunno.models.findings import findings_of
from idunno.models.requirements import FIT, PREFER, RELAX
from idunno.models.requirements.install_options import InstallOptions, Lock
from idunno.models.requirements.python_choice import PythonChoice
from idunno.sdfs.core.environment_names import WHEEL_LISTS, environment_folder
from idunno.worker.environments.wheel_lists import WheelList, platform_for
from idunno.worker.hosting.model_code import LacksPython, Unresolvable
from tests.integration.worker.support import Store, installed, worker
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.slow

INDEX = """old 1.0 11
old 2.0 11,12
old 3.0 11,12,13,14,15
new 1.0 15
slow 2.0 12,13
top 1.0 * old<3
werkzeug 2.2.2 *
django 4.2 *
marked 1.0 * old==1.0;python_version<'3.12'"""


def choice(*pythons):
    return PythonChoice(pythons, "it is given").written_into(b"").decode()


def lock(*pythons):
    return "\n".join([FIT, *InstallOptions(Lock("uv.lock", pythons)).lines()])


@pytest.fixture
def node(tmp_path):
    for name, version, minors, *needs in map(str.split, INDEX.splitlines()):
        for minor in minors.split(","):
            wheel(tmp_path / "index", name, version, *needs, tag=f"{'py3' if minor == '*' else f'cp3{minor}'}-none-any")
    store, settings = Store(), {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "index")}
    return store, worker(tmp_path / "n1", store, UV_MANAGED_PYTHON="1", **settings)


async def chosen(node, *lines, more=()):
    store, environments = node
    files = [store.file("requirements.txt", "\n".join(lines).encode()), *more]
    with suppress(LacksPython):
        await installed(environments, files)
    [listed] = msgspec.json.decode(store.named[environment_folder(files) + WHEEL_LISTS][-1], type=list[WheelList])
    return listed


@pytest.mark.parametrize(
    ("lines", "expected", "cause"),
    [
        (["old"], "3.14 old==3.0", "nodes"),
        (["old==2.0"], "3.12 old==2.0", "old==2.0"),
        (["new"], "3.15 new==1.0", "new"),
        (["top"], "3.12 old==2.0 top==1.0", "3.13"),
        (["werkzeug==2.2.2"], "3.13 werkzeug==2.2.2", "werkzeug"),
        ([FIT, "django==4.2"], "3.13 django==4.2", "django"),
        ([FIT, "django==4.2", choice("3.14")], "3.14 django==4.2", "given"),
        (["old", f"{PREFER}old==1.0"], "3.11 old==1.0", "old==1.0"),
        ([FIT, "old", f"{PREFER}old==2.0"], "3.12 old==2.0", "old==2.0"),
        ([RELAX, "old==2.0", "unbuilt==1"], "3.12 old==2.0", "old==2.0"),
        ([RELAX, "old==0.5"], "3.11 old==1.0", "nearest"),
        ([RELAX, "slow==1.0"], "3.13 slow==2.0", "nearest"),
        ([RELAX, "old", "unbuilt==1"], "3.14 old==3.0", "nodes"),
        (["marked", choice("3.11")], "3.11 marked==1.0 old==1.0", "given"),
        (["old", choice("3.11", "3.12", "3.13")], "3.13 old==3.0", "given"),
        (["old==1.0", choice("3.11", "3.12", "3.13")], "3.11 old==1.0", "old==1.0"),
        ([lock("==3.12.*"), "old==3.0"], "3.12 old==3.0", "uv.lock"),
        ([lock(">=3.9"), "old==2.0"], "3.12 old==2.0", "old==2.0"),
        (["old==3.0; python_version < '3.13'"], "3.12 old==3.0", "markers"),
        ([choice("3.15")], "3.15", "given"),
    ],
)
@pytest.mark.sampled_in_ci
async def test_the_nodes_python_is_taken_if_it_has_the_wheels_and_else_the_newest(node, lines, expected, cause):
    listed = await chosen(node, *lines)
    assert " ".join([listed.python, *(one.pin for one in listed.wheels)]) == expected
    assert cause in listed.why


async def test_a_models_own_wheels_choose_it_without_an_index(tmp_path):
    store, own = Store(), wheel(tmp_path, "mine", "1.0", tag="cp312-none-any")
    node = store, worker(tmp_path / "n1", store, UV_MANAGED_PYTHON="1", PIP_INDEX_URL="http://127.0.0.1:1/")
    assert (await chosen(node, "mine", more=[store.file(f"wheels/{own.name}", own.read_bytes())])).python == "3.12"


async def test_a_given_python_without_the_wheels_is_refused_with_one_that_has_them(node):
    with pytest.raises(Unresolvable, match=r"--python 3\.12") as raised:
        await chosen(node, "old==2.0", choice("3.13"))
    assert [one.remedy.python for one in findings_of(raised.value)] == ["3.12"]


async def test_pins_for_different_pythons_are_refused(node):
    with pytest.raises(Unresolvable, match="no wheel"):
        await chosen(node, "old==1.0", "new==1.0")


@pytest.mark.parametrize(("code", "python"), [(["<lambda>"], "3.11"), ([], "3.14")])
async def test_an_object_of_an_earlier_release_keeps_its_python_if_it_has_code(node, code, python):
    saved = json.dumps({"container": "numpy", "form": "array", "python": "3.11", "code": code})
    assert (await chosen(node, "old", more=[node[0].file(objects.NAME, saved.encode())])).python == python


async def test_a_list_of_an_earlier_release_keeps_its_python_and_the_error_has_the_line_for_it(node):
    store, environments = node
    files = [store.file("requirements.txt", b"old")]
    stored = [{"platform": platform_for("3.11"), "wheels": []}]
    store.named[environment_folder(files) + WHEEL_LISTS] = [json.dumps(stored).encode()]
    with pytest.raises(LacksPython) as raised:
        await installed(environments, files)
    assert shlex.split(str(raised.value).split("`")[1])[1:] == ["python", "install", "3.11"]
