"""The deploys of a Django project's owner, who gives no option about files or migrations."""

import re
import urllib.request

import pytest

from tests.cluster.harness import CommandFailed
from tests.containers.engine import write_files
from tests.integration.runtimes.web.django_site import BROKEN, SITE, migration

NAME = "migrating"


def follow_migrations(cluster, gateway, folder, files, *options):
    def deploy(changes):
        cluster.command("deploy", NAME, str(write_files(folder, changes)), *options, timeout_s=600)

    def order():
        with urllib.request.urlopen(f"{gateway}/web/{NAME}/order", timeout=60) as response:
            return int(response.read())

    deploy(SITE | files)
    assert order() == 1

    with pytest.raises(CommandFailed, match=r"still serves.*shop\.0003_broken.*no such table: nowhere"):
        deploy(BROKEN)
    assert order() == 2

    (folder / "shop/migrations/0003_broken.py").unlink()
    deploy({"shop/models.py": SITE["shop/models.py"] + "    note = models.TextField(null=True)\n"})
    assert order() == 3

    emptying = migration("0003_empty", "0002_notes", 'migrations.RunSQL("DELETE FROM shop_order")')
    with pytest.raises(CommandFailed) as failure:
        deploy(emptying | {"shop/wsgi.py": SITE["shop/wsgi.py"] + "1 / 0\n"})
    cluster.command(*re.search(r"`idunno (volume restore .*?)`", str(failure.value))[1].split(), "--yes")
    assert order() == 4
    cluster.command("undeploy", NAME, "--yes", "--delete-volume")
