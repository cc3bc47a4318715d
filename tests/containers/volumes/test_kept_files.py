"""What only a container's kept files have: an image below them, and owners."""

import pytest
import requests

from idunno.sandbox.containers.image_files import ImageFiles
from idunno.sandbox.kept.layers import OPAQUE_FILE
from tests.containers.engine import write_files
from tests.containers.volumes.shell_app import ADD, DOCKERFILE, SHELL

pytestmark = pytest.mark.core


def test_files_outlast_another_user_and_a_declared_file_among_them(cluster, gateway, engine, tmp_path):
    def deploy(user, files):
        tag = engine.build("kept", DOCKERFILE.format(user=user, files=files), {"shell": SHELL})
        cluster.command("deploy", "kept", f"image:{engine.save(tag, tmp_path / f'{user}.tar')}", "--port", "8080")

    def sh(script):
        return requests.post(f"{gateway}/web/kept/cgi-bin/shell", data=script, timeout=60).text.split()

    deploy(1001, "old")
    assert sh(f"{ADD}; rm -rf shipped; mkdir shipped; touch shipped/own") == ["1"] * 4
    deploy(1002, "old new")
    assert sh(f"{ADD}; touch ~/new; ls shipped; cat /var/lib/db/version") == [*["2"] * 4, "new", "own", "1001"]

    cluster.command("config", "kept", "--volume", "/var/lib/app/state.json")
    assert sh(f"{ADD}; echo {{}} > /var/lib/app/state.json; stat -c %u:%a /var/lib") == [*["3"] * 4, "0:755"]
    cluster.command("undeploy", "kept", "--delete-volume", "--yes")


def test_an_images_files_are_found_in_its_layers(tmp_path):
    base = {"etc/passwd": "app:x:7:8::/home/app:\n", "gone/file": "", "linked/file": "", "real/file": ""}
    write_files(tmp_path / "base", base)
    top = write_files(tmp_path / "top", {"etc/other": "", f"gone/{OPAQUE_FILE}": ""})
    (top / "linked").symlink_to("/real")
    (tmp_path / "short").symlink_to("base")  # as Podman names the lower ones
    files = ImageFiles(top, tmp_path / "short")
    assert files.account("app") == ((7, 8), "/home/app")
    assert files.find("/linked/file").samefile(tmp_path / "base/real/file")
    assert not files.find("/gone/file").exists()
