"""Podman as a client's engine, with a configuration and a store that belong to the tests.

Base images are built once, in a cache outside the checkout. Each run has a store of its own, which
reads that cache, so several can run at once.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
import zlib
from collections.abc import Callable, Mapping
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "idunno-tests", "containers-1")
"""Raise its number when a base image changes."""
BUSYBOX = "docker.io/library/busybox:latest"
SMALL_PYTHON = "localhost/small-python:3.14"
SMALL_FLASK = "localhost/small-flask:3.14"
COMMAND_S = 600

# These also work on a machine without systemd or the right to raise limits.
_CONTAINERS_CONF = """[containers]
netns = "host"
default_ulimits = []
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
tmp_dir = "{folder}/tmp"
"""
_BLOCKED_DOMAINS = ("io", "com", "org", "net", "dev", "aws", "ai", "co", "example", "invalid", "test")
"""Podman has no pattern for all registries."""


def program(name: str) -> str:
    """Its path. A missing program fails the test, so that no run passes by skipping."""
    path = shutil.which(name)
    assert path, f"{name} is not installed: run `scripts/test --containers`"
    return path


class Engine:
    """`variables` make any `podman` use it, also that of `idunno deploy`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.variables = {
            "CONTAINERS_CONF": str(folder / "containers.conf"),
            "CONTAINERS_REGISTRIES_CONF": str(folder / "registries.conf"),
            "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
            "REGISTRY_AUTH_FILE": str(folder / "auth.json"),
        }
        shared = [] if folder == CACHE else [str(CACHE / "store")]
        blocked = [f'[[registry]]\nprefix = "*.{domain}"\nblocked = true\n' for domain in _BLOCKED_DOMAINS]
        (folder / "auth.json").write_text("{}")
        (folder / "containers.conf").write_text(_CONTAINERS_CONF.format(folder=folder))
        (folder / "registries.conf").write_text("unqualified-search-registries = []\n" + "".join(blocked))
        (folder / "storage.conf").write_text(
            f'[storage]\ndriver = "overlay"\ngraphroot = "{folder}/store"\nrunroot = "{folder}/run"\n'
            f'rootless_storage_path = "{folder}/store"\n'
            f"[storage.options]\nadditionalimagestores = {json.dumps(shared)}\n"
            '[storage.options.overlay]\nskip_mount_home = "true"\n'
        )

    def podman(self, *words: str | Path) -> str:
        """The standard output of a command, which must succeed."""
        return self.run(program("podman"), *words)

    def run(self, *words: str | Path) -> str:
        done = subprocess.run(
            words, env=os.environ | self.variables, input="", capture_output=True, text=True, timeout=COMMAND_S
        )
        assert done.returncode == 0, f"{words}: {done.stdout[-1000:]}{done.stderr[-3000:]}"
        return done.stdout

    def build(self, tag: str, dockerfile: str, files: Mapping[str, str | bytes] | None = None) -> str:
        """Build an image from `files`, which are all executable. Returns `tag`."""
        with tempfile.TemporaryDirectory() as context:
            write_files(Path(context), {"Dockerfile": dockerfile, **(files or {})})
            self.podman("build", "--quiet", "--pull-never", "--tag", tag, context)
        return tag

    def save(self, tag: str, path: Path, archive_format: str = "docker-archive") -> Path:
        self.podman("save", "--quiet", "--format", archive_format, "--output", path, tag)
        return path

    def allow_plain_http(self, registry: str) -> None:
        with open(self.folder / "registries.conf", "a") as file:
            file.write(f'[[registry]]\nlocation = "{registry}"\ninsecure = true\n')

    def remove(self) -> None:
        self.podman("rm", "--all", "--force", "--time", "0")
        if os.geteuid() != 0:
            self.podman("unshare", "rm", "-rf", self.folder / "store")
        shutil.rmtree(self.folder, ignore_errors=True)


def write_files(folder: Path, files: Mapping[str, str | bytes]) -> Path:
    """Write executable files below `folder`, and return it."""
    for name, content in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        path.chmod(0o755)
    return folder


def busybox_image() -> str:
    """An image of 2 MB with a shell, httpd, wget and nc."""
    dockerfile = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && mkdir -m 1777 -p /tmp"]
CMD ["sh"]
"""
    files = {"busybox": Path(program("busybox")).read_bytes()}
    return _cached(BUSYBOX, lambda cache: cache.build(BUSYBOX, dockerfile, files))


def python_image(version: str = "3.14") -> str:
    """A stand-in for python:VERSION-slim, under that name."""
    script = Path(__file__).with_name("base-image")
    return _cached(f"docker.io/library/python:{version}-slim", lambda cache: cache.run(script, version, CACHE))


def small_python_image() -> str:
    """Python 3.14 on busybox, without pip or TLS, for tests that copy their image many times."""
    dockerfile = f"""FROM {python_image()}
RUN mkdir /small && cd /usr/local && tar -ch --exclude site-packages/* --exclude __pycache__ --exclude 'config-*' \\
    --exclude ensurepip --exclude idlelib $PWD/bin/python $PWD/lib/python3.14 $PWD/lib/libz.so.1 /lib/*/librt.so.1 \\
    $(ldd bin/python | grep -o ' /lib[^ ]*\\|/lib[^ ]*/ld-[^ ]*') | tar -xC /small && mkdir -pm 1777 /small/var/tmp
FROM {busybox_image()}
COPY --from=0 /small /
RUN ln -s python /usr/local/bin/python3
"""
    return _cached(SMALL_PYTHON, lambda cache: cache.build(SMALL_PYTHON, dockerfile))


def small_flask_image() -> str:
    """The small Python with Flask, whose command runs `python3.14`."""
    dockerfile = f"""FROM {python_image()}
RUN pip install --no-cache-dir --ignore-installed --root /flask flask
FROM {small_python_image()}
COPY --from=0 /flask /
RUN ln -s python /usr/local/bin/python3.14
"""
    return _cached(SMALL_FLASK, lambda cache: cache.build(SMALL_FLASK, dockerfile))


def small_databases_image() -> str:
    """The small Flask with gunicorn, Debian's PostgreSQL and Redis, and their clients."""
    tag = "localhost/small-databases:3.14"
    dockerfile = f"""FROM {python_image()}
RUN apt-get update && apt-get install --yes --no-install-recommends postgresql redis-server
RUN pip install --no-cache-dir --ignore-installed --root /small gunicorn pg8000 redis
RUN cd /usr/lib/postgresql/* && rm -r lib/bitcode lib/llvmjit* && tar -ch $PWD /usr/share/postgresql \\
    /usr/bin/redis-server /usr/share/zoneinfo /etc/passwd /etc/group /etc/ld.so.cache /usr/local/lib/libffi.so.8 \\
    $(ldd bin/* /usr/bin/redis-server | grep -o ' /[^ ]*' | sort -u) | tar -xC /small \\
    && ln -s $PWD/bin /small/usr/lib/postgresql/bin
FROM {small_flask_image()}
COPY --from=0 /small /
ENV PATH=/usr/lib/postgresql/bin:/usr/local/bin:/usr/bin:/bin
"""
    return _cached(tag, lambda cache: cache.build(tag, dockerfile))


def web_image(version: str = "3.14") -> str:
    """Python with Flask, gunicorn, FastAPI and uvicorn."""
    tag = f"localhost/web:{version}"
    dockerfile = f"FROM {python_image(version)}\nRUN pip install --no-cache-dir flask gunicorn fastapi uvicorn\n"
    return _cached(tag, lambda cache: cache.build(tag, dockerfile))


def web_image_with(packages: str, version: str = "3.14") -> str:
    """The web image with more packages, which are arguments of pip."""
    tag = f"localhost/web:{version}-{zlib.crc32(packages.encode()):x}"
    dockerfile = f"FROM {web_image(version)}\nRUN pip install --no-cache-dir {packages}\n"
    return _cached(tag, lambda cache: cache.build(tag, dockerfile))


def _cached(tag: str, make: Callable[[Engine], object]) -> str:
    made = CACHE / f"{tag.rpartition('/')[2]}.made"
    if made.exists():
        return tag
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not made.exists():
            make(Engine(CACHE))
            made.touch()
    return tag
