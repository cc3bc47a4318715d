"""A start migrates Django's SQLite files. Each process here gets the hooks as in a container."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import PurePosixPath

import pytest

from idunno.sandbox.migrations.in_container import BOOT_ERROR, FAILURES, SETTLED
from idunno.sandbox.migrations.mounts import sites_with_hooks, write_hooks
from tests.integration.runtimes.web.django_site import (
    ADD_NOTE,
    BROKEN,
    FAIL,
    NOTES,
    SETTINGS,
    SITE,
    WITHOUT_MIGRATIONS,
    migration,
)

pytestmark = pytest.mark.slow
SERVE = "import shop.wsgi"
ORDER = f"{SERVE}; from shop.models import Order; Order.objects.create()"
FIRST = ["0001_first"]
BOTH = [*FIRST, "0002_notes"]


class Site:
    def __init__(self, folder):
        self.folder, self.hooks, self.database = folder / "site", folder / "hooks", folder / "site/db.sqlite3"
        (temporary := folder / "tmp").mkdir()
        self.variables = {**os.environ, "TMPDIR": str(temporary)}
        write_hooks(self.hooks, str(self.hooks))

    def write(self, files, settings=""):
        for name, text in (files | {"shop/settings.py": SETTINGS + settings} if settings else files).items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def ship(self, name="db.sqlite3", mode="delete", rows=1):
        """The database after the first migration."""
        with closing(sqlite3.connect(self.folder / name)) as database:
            database.executescript(f"""PRAGMA journal_mode={mode};
                CREATE TABLE django_migrations (id integer PRIMARY KEY, app, name, applied);
                INSERT INTO django_migrations VALUES (1, 'shop', '0001_first', '2026-01-01 00:00:00');
                CREATE TABLE shop_order (id integer PRIMARY KEY); {"INSERT INTO shop_order VALUES (NULL);" * rows}""")

    def begin(self, code):
        code = f"import site, sys; site.addsitedir({str(self.hooks)!r}); sys.path.remove({str(self.hooks)!r})\n{code}"
        command = [sys.executable, "-c", code]
        return subprocess.Popen(command, cwd=self.folder, env=self.variables, stderr=subprocess.PIPE, text=True)

    def run(self, code, status=0):
        """One more process of the same container. Returns its standard error."""
        with self.begin(code) as process:
            said = process.communicate(timeout=60)[1]
        assert process.returncode == status, said
        return said

    def start(self, code=SERVE, status=0):
        (self.hooks / SETTLED).write_text("")
        return self.run(code, status)

    def column(self, query, name="db.sqlite3"):
        with closing(sqlite3.connect(self.folder / name)) as database:
            return [row[0] for row in database.execute(query)]

    def applied(self, name="db.sqlite3"):
        return self.column("SELECT name FROM django_migrations WHERE app = 'shop' ORDER BY name", name)

    def orders(self, name="db.sqlite3"):
        return self.column("SELECT count(*) FROM shop_order", name)[0]

    def stamp(self):
        return self.database.read_bytes(), self.database.stat().st_mtime_ns


def manage(*words):
    return f"import runpy; sys.argv = {['manage.py', *words]}; runpy.run_path('manage.py')"


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    made.write(SITE)
    return made


def test_an_import_in_an_event_loop_finds_the_tables_where_the_variables_put_them(site):
    site.write({}, 'INSTALLED_APPS += ["django.contrib.contenttypes", "django.contrib.auth"]')
    site.variables["DB"] = "new folder/a?.db"
    said = site.start(f"import asyncio\nasync def load(): {SERVE}\nasyncio.run(load())\n{ORDER}")
    assert "shop.0001_first" in said
    assert site.orders("new folder/a?.db") == 1
    assert "add_order" in site.column("SELECT codename FROM auth_permission", "new folder/a?.db")
    assert not os.listdir(site.variables["TMPDIR"])


def test_a_link_stays_and_the_rows_in_the_log_of_a_killed_process_are_migrated(site):
    site.ship("kept.db", mode="wal")
    site.database.symlink_to("kept.db")
    site.start(f"{ORDER}; import os; os._exit(0)")
    assert (site.folder / "kept.db-wal").stat().st_size
    site.write(NOTES)
    site.start()
    assert site.database.is_symlink()
    assert (site.applied(), site.orders(), site.column("PRAGMA journal_mode")) == (BOTH, 2, ["wal"])


def test_the_journal_of_a_killed_process_is_rolled_back_first(site):
    site.ship()
    site.run("""import os, sqlite3
database = sqlite3.connect("db.sqlite3")
database.executescript("PRAGMA cache_size=1; BEGIN; DELETE FROM shop_order; CREATE TABLE big AS SELECT zeroblob(999999)")
os._exit(0)""")
    assert (site.folder / "db.sqlite3-journal").exists()
    site.write(NOTES)
    site.start()
    assert (site.applied(), site.orders()) == (BOTH, 1)


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_a_database_that_is_ahead_of_the_code_is_not_written_and_no_migration_is_imported(site, mode):
    site.ship(mode=mode)
    with closing(sqlite3.connect(site.database, autocommit=True)) as database:
        database.execute("INSERT INTO django_migrations VALUES (2, 'shop', '0002_later', '')")
    site.write({"shop/migrations/0001_first.py": "1 / 0"})
    before = site.stamp()
    assert site.start() == ""
    assert site.stamp() == before


@pytest.mark.parametrize(("code", "status"), [(SERVE, BOOT_ERROR), (manage("migrate"), 1)])
def test_a_failure_leaves_the_database_as_it_was(site, code, status):
    site.ship()
    site.write(BROKEN)
    before = site.stamp()
    with open(site.hooks / FAILURES, "r+b", 0) as pipe:
        said = site.start(code, status).splitlines()[-1]
        assert code != SERVE or pipe.read(999).decode() in said
    assert "shop.0003_broken" in said
    assert "no such table: nowhere" in said
    assert site.stamp() == before


def test_a_kill_leaves_the_database_as_it_was(site):
    site.ship()
    site.write(NOTES | migration("0003_kill", "0002_notes", "migrations.RunPython(lambda *_: os.kill(os.getpid(), 9))"))
    before = site.stamp()
    site.start(status=-signal.SIGKILL)
    assert site.stamp() == before


def test_a_disk_that_fills_while_the_second_database_is_written_leaves_both(site):
    site.ship()
    site.ship("other.db")
    grow = """def grow(_, editor):
    if editor.connection.alias == "other":
        import resource
        editor.execute("CREATE TABLE big AS SELECT zeroblob(4000000)")
        resource.setrlimit(resource.RLIMIT_FSIZE, (1_000_000, 1_000_000))
"""
    files = migration("0002_grow", "0001_first", ADD_NOTE, "migrations.RunPython(grow)", before=grow)
    site.write(files, 'DATABASES["other"] = sqlite("other.db")')
    said = site.start(status=BOOT_ERROR)
    assert "_write_back" in said
    assert (site.applied(), site.applied("other.db")) == (FIRST, FIRST)
    assert site.column("PRAGMA integrity_check", "other.db") == ["ok"]


def test_workers_that_start_together_migrate_once(site):
    site.ship()
    seed = 'migrations.RunSQL("INSERT INTO shop_order VALUES (NULL)")'
    site.write(migration("0002_seed", "0001_first", seed))
    workers = [site.begin(SERVE) for _ in range(3)]
    said = "".join(one.communicate(timeout=60)[1] for one in workers)
    assert [one.returncode for one in workers] == [0, 0, 0], said
    assert (said.count("shop.0002_seed"), site.orders()) == (1, 2)


@pytest.mark.parametrize("code", [SERVE, manage("migrate")])
def test_an_app_gets_tables_without_migrations_and_may_add_those_later(tmp_path, code):
    (site := Site(tmp_path)).write(WITHOUT_MIGRATIONS)
    site.start(ORDER)
    site.write(SITE | NOTES)
    site.start(code)
    assert (site.applied(), site.orders()) == (BOTH, 1)


def test_a_migration_that_the_start_command_has_chosen_stays(site):
    site.write(NOTES)
    site.start(manage("migrate", "shop", "0001"))
    site.run(SERVE)
    assert site.applied() == FIRST


def test_each_of_several_databases_gets_what_is_safe(site):
    site.ship()
    with closing(sqlite3.connect(site.folder / "foreign.db")) as foreign:
        foreign.execute("CREATE TABLE prices (amount)")
    (site.folder / "sealed.db").write_text("encrypted" * 99)
    settings = """
DATABASES.update({name: sqlite(name + ".db") for name in ("empty", "foreign", "sealed")})
DATABASES.update(memory=sqlite(":memory:"), replica=sqlite("file:db.sqlite3?mode=ro"), unused={"ENGINE": "absent"})
"""
    site.write(NOTES, settings)
    site.start()
    assert (site.applied(), site.applied("empty.db")) == (BOTH, BOTH)
    assert site.column("SELECT name FROM sqlite_master", "foreign.db") == ["prices"]
    assert not (site.folder / ":memory:").exists()


@pytest.mark.parametrize("has_history", [False, True])
def test_a_server_is_never_reached_even_by_a_data_migration(site, has_history):
    server = """from django.db.backends.sqlite3 import base
class DatabaseWrapper(base.DatabaseWrapper):
    vendor = "postgresql"
"""
    seed = 'migrations.RunPython(lambda apps, _: apps.get_model("shop", "Order").objects.create())'
    files = {"server/__init__.py": "", "server/base.py": server, **migration("0002_seed", "0001_first", seed)}
    site.write(files, 'DATABASES = {"default": {"ENGINE": "server", "NAME": "reached"}, "local": DATABASES["default"]}')
    if has_history:
        site.ship()
    assert "shop.0002_seed" in site.start()
    assert not (site.folder / "reached").exists()


@pytest.mark.parametrize(("files", "status"), [({}, 0), (migration("0002_new", "0001_first", FAIL), BOOT_ERROR)])
def test_a_read_only_database_serves_unless_it_lacks_the_projects_migrations(site, files, status):
    site.ship()
    settings = 'DATABASES["default"] = sqlite("file:db.sqlite3?mode=ro")\nINSTALLED_APPS += ["django.contrib.sessions"]'
    site.write(files, settings)
    before = site.stamp()
    site.start(status=status)
    assert site.stamp() == before


def test_only_an_image_with_django_gets_the_hooks_and_no_link_is_followed(tmp_path):
    system, own = (
        "usr/local/lib/python3.9/site-packages",
        "root/.cache/pypoetry/virtualenvs/a/lib/python3.9/site-packages",
    )
    for folder in (f"base/{system}/pip", f"packages/{own}/django/db/migrations", "target/app/lib/django/db/migrations"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "base/app").symlink_to(tmp_path / "packages")
    (tmp_path / f"base/{system}/django").symlink_to(tmp_path / f"packages/{own}/django")

    def sites(*layers):
        return {str(one.relative_to(PurePosixPath("/"))) for one in sites_with_hooks(tmp_path / one for one in layers)}

    assert sites("base") == set()
    assert sites("packages", "base") == {system, own}
    assert sites("target", "base") == {system}
