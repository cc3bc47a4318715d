# Requirements are resolved once, by the real pip against an index that the test serves.
from __future__ import annotations

import asyncio
import functools
import hashlib
import http.server
import os
import socket
import threading
from types import SimpleNamespace

import pytest

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.ipc.last_lines import LastLines
from idunno.models.hosted.needs import Needs
from idunno.models.images.paths import layer_path
from idunno.models.requirements import FIT, read_requirements, with_preferences
from idunno.models.requirements.pip_settings import pip_settings
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.environments.environments import Environments
from idunno.worker.environments.keyring import with_passwords
from idunno.worker.environments.wheel_lists import StoredLists, Wheel, WheelList, platform_for
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.storage.installed import Installed
from tests.integration.worker.support import Store, installed, worker
from tests.support.samples.wheels import wheel

DATA = ("top-1.0.data/purelib/beside.py", "top-1.0.data/data/lib/libtop.so.1", "top-1.0.data/scripts/top")


@pytest.fixture
def index(tmp_path):
    wheel(tmp_path / "index" / "top", "top", "1.0", "low<3", more=dict.fromkeys(DATA, ""))
    for version in ("2.0", "3.0"):
        wheel(tmp_path / "index" / "low", "low", version)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "index")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.slow
async def test_one_worker_resolves_and_others_install_the_same_without_an_index(tmp_path, index):
    store = Store()
    files = [store.file("requirements.txt", b"top\n")]
    first = await installed(worker(tmp_path / "n1", store, PIP_INDEX_URL=index), files)
    assert first == [".libraries", "__pycache__", "beside.py", "low", "low-2.0.dist-info", "top", "top-1.0.dist-info"]
    assert await installed(worker(tmp_path / "n2", store), files) == first

    for name in [name for name in store.named if "/wheels/" in name]:
        del store.named[name]
    assert await installed(worker(tmp_path / "n2", store), files) == first  # after a restart it has them
    assert not list((tmp_path / "n2" / "environments" / "work").iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["", FIT])
async def test_another_platform_needs_no_index_for_stored_wheels_that_fit(tmp_path, index, monkeypatch, mode):
    store = Store()
    files = [store.file("requirements.txt", f"{mode}\ntop\n".encode())]
    first = await installed(worker(tmp_path / "n1", store, PIP_INDEX_URL=index), files)
    system = os.uname()
    monkeypatch.setattr(
        "idunno.worker.environments.wheel_lists.os",
        SimpleNamespace(uname=lambda: type(system)((*system[:4], "another"))),
    )
    assert await installed(worker(tmp_path / "n2", store), files) == first


@pytest.mark.slow
async def test_a_wheel_by_its_path_a_constraint_and_hashes_on_some_lines(tmp_path, index):
    store, own = Store(), wheel(tmp_path, "top", "1.0", "low", more={"mine.txt": ""})
    sha512 = hashlib.sha512((tmp_path / "index/low/low-2.0-py3-none-any.whl").read_bytes()).hexdigest()
    text = f"wheels/{own.name}\nlow --hash=sha512:{sha512}\nconstraint: low<3\nconstraint: absent==1"
    files = [store.file("requirements.txt", text.encode()), store.file(f"wheels/{own.name}", own.read_bytes())]
    environments = worker(tmp_path / "n1", store, PIP_INDEX_URL=index)
    assert await installed(environments, files) == ["low", "low-2.0.dist-info", "mine.txt", "top", "top-1.0.dist-info"]
    with pytest.raises(Unresolvable, match="not among the model's files"):
        await installed(environments, files[:1])


@pytest.mark.slow
async def test_a_wrong_hash_is_refused_also_beside_lines_without_one(tmp_path, index):
    store = Store()
    files = [store.file("requirements.txt", b"low==2.0 --hash=sha256:ab\ntop")]
    with pytest.raises(ModelFailed, match=r"low-2\.0.* has the hash sha256:"):
        await installed(worker(tmp_path, store, PIP_INDEX_URL=index), files)
    assert not store.named


@pytest.mark.sampled_in_ci
@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "preferences", "chosen"),
    [
        ("low", [["low==2.0"], ["top==1.0"]], "low-2.0"),
        ("top", [["low==2.*"]], "low-2.0 top-2.0"),
        ("top", [["low==1.0"]], "low-3.0 top-2.0"),  # not the old top, which needs no low
        ("top\nlow", [["low==1.0"], ["top==2.0", "constraint: low<3"]], "low-2.0 top-2.0"),
        ("top\nlow>2", [["top==1.0"]], "low-3.0 top-2.0"),
    ],
)
async def test_a_preferred_release_is_installed_if_it_is_needed_and_fits(tmp_path, index, text, preferences, chosen):
    wheel(tmp_path / "index" / "top", "top", "0.1")
    wheel(tmp_path / "index" / "top", "top", "2.0", "low")
    store = Store()
    files = [store.file("requirements.txt", with_preferences(text.encode(), preferences))]
    names = await installed(worker(tmp_path / "n1", store, PIP_INDEX_URL=index), files)
    assert [name.removesuffix(".dist-info") for name in names if "-" in name] == chosen.split()


@pytest.mark.slow
async def test_a_preference_does_not_replace_the_wheels_that_a_model_brings(tmp_path, index):
    store, own = Store(), wheel(tmp_path, "low", "4.0")
    text = with_preferences(b"low", [["low==2.0"]])
    files = [store.file("requirements.txt", text), store.file(f"wheels/{own.name}", own.read_bytes())]
    assert "low-4.0.dist-info" in await installed(worker(tmp_path / "n1", store, PIP_INDEX_URL=index), files)


async def test_the_node_asks_the_keyring_for_the_configured_indexes_only_if_told_to(tmp_path):
    (tmp_path / "keyring").write_text('#!/bin/sh\n[ "$*" = "get a.invalid me@corp" ] && echo "p w@"\n')
    (tmp_path / "keyring").chmod(0o700)
    others = "https://you@a.invalid/ https://me%40corp:own@a.invalid/ https://a.invalid/"
    variables = {"PATH": str(tmp_path), "PIP_CONFIG_FILE": "/dev/null"}
    variables["PIP_EXTRA_INDEX_URL"] = f"https://me%40corp@a.invalid/simple {others}"

    async def told(**more):
        return (await with_passwords(pip_settings(variables | more), variables | more)).variables

    assert (await told())["PIP_EXTRA_INDEX_URL"] == variables["PIP_EXTRA_INDEX_URL"]
    found = await told(PIP_KEYRING_PROVIDER="subprocess")
    assert found["PIP_EXTRA_INDEX_URL"] == f"https://me%40corp:p%20w%40@a.invalid/simple {others}"
    assert "PIP_KEYRING_PROVIDER" not in found
    with pytest.raises(ModelFailed, match="`keyring` cannot be run"):
        await told(PIP_KEYRING_PROVIDER="subprocess", PATH=str(tmp_path / "absent"))


@pytest.mark.slow
async def test_a_failure_has_pips_last_lines_and_is_not_stored(tmp_path, index):
    store = Store()
    with pytest.raises(Unresolvable, match=r"no wheel .* low==9: .*--relax"):
        await installed(worker(tmp_path, store, PIP_INDEX_URL=index), [store.file("requirements.txt", b"low==9")])
    assert not store.named


@pytest.mark.slow
async def test_an_index_that_does_not_answer_is_named_without_its_password(tmp_path):
    store = Store()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        place = f"127.0.0.1:{silent.getsockname()[1]}"
        environments = worker(tmp_path, store, PIP_INDEX_URL=f"http://me:hunter2@{place}", PIP_TIMEOUT="0.1")
        with pytest.raises(ModelFailed, match=f"the index .* http://.*{place}") as caught:
            await installed(environments, [store.file("requirements.txt", b"low")])
    assert "hunter2" not in str(caught.value)
    assert not isinstance(caught.value, Unresolvable)  # another worker may reach it


@pytest.mark.slow
async def test_a_wheel_that_needs_an_address_is_refused(tmp_path):
    store = Store()
    path = wheel(tmp_path, "top", "1.0", f"low @ {tmp_path.as_uri()}/low-1.0.tar.gz")
    files = [store.file("requirements.txt", b"top"), store.file(f"wheels/{path.name}", path.read_bytes())]
    with pytest.raises(ModelFailed, match="by URL"):
        await installed(worker(tmp_path, store), files)


@pytest.mark.parametrize(("kind", "architecture"), [("web", ""), ("python", "amd64")])
async def test_only_a_web_app_that_requires_containers_gets_its_image(tmp_path, kind, architecture):
    environments = Environments(Sandboxes(str(tmp_path)), Store(), None, bytes_max=0, images=pytest.fail)
    files = [ModelFile(layer_path("0"), ".idunno/models/m/private/r/0", 1, 0, ())]
    with pytest.raises(Unresolvable, match="only a web app that requires containers"):
        environments.image(Assignment("m", 1, kind, files, needs=Needs(container=architecture)), files)


async def test_a_worker_without_a_sandbox_takes_only_the_code_of_admins(tmp_path):
    environments = worker(tmp_path, Store(), is_on=False)
    with pytest.raises(ModelFailed, match=r"no sandbox, because .* sandbox = false.* ann is not"):
        environments.environment(Assignment("m", 1, "python", [], owner="ann"), [], asyncio.Event())
    for kind, owner in (("onnx", "ann"), ("python", "root@local")):
        async with environments.environment(Assignment("m", 1, kind, [], owner=owner), [], asyncio.Event()) as provided:
            assert not provided.environment


async def test_the_first_list_decides_the_python_and_counts_for_all_that_can_install_it():
    store = Store()

    def listed(python, name):
        return WheelList(platform_for(python), [Wheel(f"a-{name}.whl", name, 1)])

    async def read_then_add(one, pythons=("3.12", "3.14")):
        lists = StoredLists(store, "e/lists.json", pythons)
        found = await lists.read()
        assert await lists.add(one)
        return found

    late = StoredLists(store, "e/lists.json", ("3.12", "3.14"))
    assert await late.read() is None
    assert await read_then_add(listed("3.11", "1-py3-none-any")) is None
    assert await read_then_add(listed("3.12", "1-cp312-cp312-win_amd64")) is None
    assert await read_then_add(listed("3.14", "1-py3-none-any")) is None
    assert await read_then_add(first := listed("3.12", "1-py3-none-any")) is None
    assert await read_then_add(listed("3.12", "2-py3-none-any")) == first
    assert not await late.add(listed("3.14", "2-py3-none-any"))
    assert await late.read() == first


async def test_packages_are_shared_and_the_longest_unused_environment_goes_first(tmp_path):
    disk = Installed(tmp_path, 3_500_000)
    a, b, c, d = "abcd"

    async def install(*wheels):
        async with disk.held(wheels):
            for one in wheels:
                if not await disk.has_package(one):
                    (tmp_path / "new").mkdir()
                    (tmp_path / "new" / one).write_bytes(b"x" * 1_000_000)
                    await disk.add_package(one, tmp_path / "new")
            await disk.finish(wheels)

    await install(a, b)
    await install(a, c)
    assert (disk.environment([a, b]) / "a").samefile(disk.environment([a, c]) / "a")
    async with disk.held([a, b]):
        await install(d)
        assert [await disk.has(one) for one in ([a, b], [a, c], [d])] == [True, False, True]
        assert not await disk.has_package(c)
        with pytest.raises(ModelFailed, match="raise environments_disk"):
            await install(c, d)
        await install(d)
        await disk.tidy(stored={"d"})
        assert [await disk.has(one) for one in ([a, b], [d])] == [True, True]
    await disk.tidy(stored={"a", "d"})
    assert [await disk.has_package(one) for one in (a, b, d)] == [False, False, True]


async def test_only_the_bytecode_of_this_installation_is_kept(tmp_path):
    disk = Installed(tmp_path, 10**9)
    for folder in (disk.bytecode, disk.bytecode.with_name("earlier")):
        (folder / "idunno").mkdir(parents=True)
    await Installed(tmp_path, 10**9).tidy()
    assert list(disk.bytecode.parent.glob("*/idunno")) == [disk.bytecode / "idunno"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_requirements_are_read_as_people_save_them(encoding):
    text = (
        "# für uns\r\n\r\nnumpy == 2.1  # new\r\ntorch[opt]==2.5+cpu ; os_name == 'posix' \\\r\n  --hash=sha256:ab\r\n"
    )
    assert read_requirements(text.encode(encoding)) == [
        "numpy==2.1",
        'torch[opt]==2.5+cpu; os_name == "posix" --hash=sha256:ab',
    ]


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("-r base.txt", "put the lines of that file here"),
        ("--extra-index-url=https://me:secret@example.invalid", "--extra-index-url is not supported"),
        ("a @ https://me:secret@example.invalid/a.zip", "a path or URL"),
        ("a-1-py3-none-any.whl", "a path or URL"),
        ("wheels/../a-1-py3-none-any.whl", "a path or URL"),
        ("constraint: a @ https://me:secret@example.invalid/a.zip", "a path or URL"),
        ("constraint: --index-url=x", "--index-url is not supported"),
        (".", "a path or URL"),
        ("numpy=1.2", "is not a requirement"),
        ("numpy --global-option=x", "is not a requirement"),
    ],
)
def test_what_is_no_requirement_is_refused_with_its_line(line, told):
    with pytest.raises(InvalidArgument, match=f"line 2: .*{told}") as caught:
        read_requirements(f"six\n{line}\n".encode())
    assert "secret" not in str(caught.value)


def test_the_resolver_goes_by_the_configuration_of_pip(tmp_path):
    (tmp_path / "pip.conf").write_text(
        "[global]\nindex-url = file:///srv/mirror/simple/\nfind_links =\n  /a\n  ~/b\ntimeout = 5\nuser = true\n"
    )
    found = pip_settings(
        {"HOME": "/h", "PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "PIP_DEFAULT_TIMEOUT": "7", "KEY": "x"}
    )
    assert (found.variables["PIP_FIND_LINKS"], found.variables["PIP_TIMEOUT"]) == ("/a /h/b", "7")
    assert not {"KEY", "PIP_USER"} & found.variables.keys()
    assert {"/srv/mirror", "/a", "/h/b"} <= set(found.read)


async def test_a_long_error_of_pip_keeps_its_beginning():
    output, lines = asyncio.StreamReader(), LastLines()
    output.feed_data(b"Looking in links\nERROR: no such version (from versions: %b)\n" % (b"1.0, " * 200))
    output.feed_eof()
    await lines.read(output)
    assert lines.last(after="ERROR: ").startswith("no such version")
