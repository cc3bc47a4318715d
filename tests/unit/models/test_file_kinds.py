from __future__ import annotations

import pytest

from idunno.ipc import refusals
from idunno.ipc.control import WORKING_FOLDER
from idunno.models.hosted.downloads import RECEIPTS
from idunno.models.hosted.file_kinds import DATA, DROPPED, FOLDERS_CACHED_MAX, TEMPORARY, FileKinds
from idunno.sandbox.child.packages import LIBRARIES
from idunno.worker.processes.shared_files import OUTPUT

HASH = "5e" * 32
SEGMENT = "7a986057-e75f-4534-a897-a42db0adbb73"
IN_WORKING_DIRECTORY = {
    DATA: f"""app.db app.db-wal app.db-journal cache.db log.txt chat_logs/a.json logs/predictions.csv tmp/upload.png
        temp/x cache/x a.log/x blog catalog.json .chat_history .gradio/flagged/input/a.png .streamlit/secrets.toml
        uploads/tmpa1b2c3d_.wav uploads/models--a.png flask_session/{HASH} gradio/{HASH}/a.png etc/a lib/a
        db/chroma.sqlite3 {SEGMENT}/a.bin header.bin model.keras {OUTPUT}""",
    TEMPORARY: f"""app.log logs/app.log.1 app.log.2026-01-01 app.log.2.gz a.lock q/.lock a.pid a.tmp app.db-shm
        a.db.idunno-migration.tmp-wal lmdb/lock.mdb nohup.out node_modules/a/b.json venv/lib/site-packages/a/a.db
        db/{SEGMENT}/length.bin""",
    DROPPED: """a/__pycache__/a.pyc a.pyc numba/f.py314.nbi .gradio/certificate.pem .gradio/cached_examples/1/log.csv
        catboost_info/learn/a .next/cache/images/a node_modules/.cache/a hf/CACHEDIR.TAG hf/models--a--b/blobs/c
        hf/.locks/models--a--b/c.lock weights/.cache/huggingface/download/a.metadata mpl/fontlist-v3.11.0.json""",
}
IN_HOME = {
    DATA: ".config/myapp/settings.json .cache/myapp/x .cache/pipeline/x .local/share/myapp/a gradio/app.db notes.txt",
    TEMPORARY: ".bash_history .local/lib/python3.14/site-packages/a.py",
    DROPPED: f""".cache/huggingface/hub/a .cache/torch/hub/a.pth .cache/matplotlib/a .cache/pip/a nltk_data/a/b.zip
        .cache/chroma/telemetry_user_id .streamlit/machine_id_v4 .streamlit/cache/a.memo .gunicorn/gunicorn.ctl
        .config/Ultralytics/settings.json {RECEIPTS}a""",
}
IN_TMPDIR = {
    TEMPORARY: "a.db uploads/a.png tmpa1b2c3d_.wav tmpa1b2c3d_/a.db",
    DROPPED: f"gradio/{HASH}/a.png data-gym-cache/{HASH} hsperfdata_root/1 torchinductor_root/a/b.so",
}
IN_CONTAINER = {
    DATA: """a.db data/a srv/a var/lib/myapp/a var/lib/postgresql/data/base/1 var/www/a opt/app/data/a usr/src/app/a
        usr/share/elasticsearch/data/a home/user/a library/a mnt/a""",
    TEMPORARY: """usr/lib/a usr/share/a usr/local/bin/a etc/a run/a var/cache/nginx/a var/log/a.csv var/tmp/a
        var/lib/dpkg/status opt/conda/a opt/app/lib/site-packages/a""",
    DROPPED: "var/lib/apt/lists/a dev/a usr/lib/python3/__pycache__/a home/user/.cache/huggingface/a",
}


def sandbox() -> FileKinds:
    return FileKinds(WORKING_FOLDER, "", in_container=False)


def assert_kinds(kinds: FileKinds, top: str, table: dict) -> None:
    """Also that no walk skips one of the files."""
    expected = {f"{top}/{name}".lstrip("/"): kind for kind, names in table.items() for name in names.split()}
    assert {path: kinds.of(path) for path in expected} == expected
    for path, kind in expected.items():
        folders = path.split("/")[:-1]
        assert all(kinds.of_folder("/".join(folders[:depth])) >= kind for depth in range(len(folders) + 1)), path


def test_the_files_in_a_sandbox():
    assert_kinds(sandbox(), WORKING_FOLDER, IN_WORKING_DIRECTORY)
    assert_kinds(sandbox(), "", IN_HOME)
    assert_kinds(sandbox(), "tmp", IN_TMPDIR)
    assert_kinds(sandbox(), "", {DROPPED: f"{OUTPUT} {refusals.FILE} {LIBRARIES} {LIBRARIES}/libc.so"})


def test_a_set_from_when_tmpdir_was_the_home():
    assert_kinds(sandbox(), "", {DROPPED: IN_TMPDIR[DROPPED], TEMPORARY: "tmpa1b2c3d_.wav tmpa1b2c3d_/a.db"})


@pytest.mark.parametrize("working", ["app", "tmp/app", "usr/local/lib/python3.14/site-packages/app", "root/app"])
def test_the_working_directory_of_a_container_has_data_wherever_it_is(working):
    assert_kinds(FileKinds(working, "root", in_container=True), working, IN_WORKING_DIRECTORY)


@pytest.mark.parametrize(
    ("working", "home"), [("app", "root"), ("", ""), ("usr", "var/lib/nginx/home"), ("var", "run/home")]
)
def test_the_other_files_in_a_container(working, home):
    kinds = FileKinds(working, home, in_container=True)
    assert_kinds(kinds, home, IN_HOME)
    assert_kinds(kinds, "tmp", IN_TMPDIR)
    assert_kinds(kinds, "", IN_CONTAINER)


def test_tmp_is_temporary_as_a_home_but_not_as_a_working_directory():
    assert FileKinds("app", "tmp", in_container=True).of("tmp/a.db") is TEMPORARY
    assert FileKinds("tmp", "root", in_container=True).of("tmp/a.db") is DATA


def test_a_walk_can_skip_the_folders_without_data():
    kinds = FileKinds("app", "root", in_container=True)
    folders = ["usr/lib", "tmp", "app/node_modules", "root/.cache/huggingface", "proc"]
    assert list(map(kinds.of_folder, folders)) == [TEMPORARY, TEMPORARY, TEMPORARY, DROPPED, DROPPED]


def test_deep_and_many_folders():
    kinds = sandbox()
    assert kinds.of("tmp/" + "a/" * 1100 + "b") is TEMPORARY
    assert {kinds.of(f"tmp/{number}/a") for number in range(FOLDERS_CACHED_MAX + 1)} == {TEMPORARY}
