"""What a deploy lacks of a volume that a Dockerfile, Compose or a platform declares."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.file_kinds import DATA, FileKinds
from idunno.models.hosted.volumes import check_volume
from idunno.models.known import weights
from idunno.planner.starts.recipes import Recipe

_NOT_WRITTEN: Final = re.compile(
    r"/(etc|run|var/run|usr/lib)/.*|.*\.(env|sock|ya?ml|toml|ini|conf|pem)|.*/node_modules"
)
_DOWNLOAD_CACHE: Final = re.compile(
    r"[/._-]cache($|/(?!pip|uv|pypoetry))|/nltk_data$|/\.(keras|u2net|EasyOCR|paddleocr)"
)
_WORKING_DIRECTORY: Final = re.compile(r"^(\$\(pwd\)|`pwd`|\$PWD|\$\{PWD\})")


def unmounted(
    source: str, volume: str, workdir: str, files: Collection[str], *, in_container: bool
) -> Iterator[Finding]:
    """Nothing if the app does as well without it, since it keeps what it writes. `volume`: as
    `[ORIGIN:]TARGET[:MODE]` in the file `source`. `workdir`: the declared working directory, or
    "/". `files`: the project's."""
    origin, target, *modes = volume.split(":") if ":" in volume else ("", volume)
    origin, target = _WORKING_DIRECTORY.sub(".", origin), posixpath.normpath(target)
    path, is_bind = _as_the_app_sees_it(origin, target, workdir, in_container=in_container), origin.startswith(".")
    place = posixpath.normpath(posixpath.join(posixpath.dirname(source), origin if is_bind else path))
    inside = [name for name in files if f"{name}/".startswith(f"{place}/")]
    has_code = f"{workdir}/".startswith(f"{target}/") or place == "." or any(map(_is_of_a_version, inside))
    is_read_only = "ro" in ",".join(modes).split(",") or _NOT_WRITTEN.fullmatch(target)
    # A worker has no internet to fill a cache.
    has_downloads = in_container and not is_read_only and bool(_DOWNLOAD_CACHE.search(target))
    has_data = FileKinds(workdir.strip("/"), "", in_container=True).of(f"{target}/file".lstrip("/")) is DATA
    is_written = not (is_read_only or has_code or "$" in target) and (has_downloads or has_data)
    lacks_files = is_read_only or (is_bind and (has_code or has_downloads or (inside and path.startswith("/"))))

    def finding(consequence: str, remedy: Remedy) -> Finding:
        return Finding(Kind.VOLUME, source, f"the volume {volume} is not mounted{consequence}", remedy, path)

    if is_written and path.startswith("/") and not in_container:
        yield finding(", and only a container can write outside the project", Remedy(container=Gain.VOLUME_PATH))
    elif origin and lacks_files:
        yield finding(", so the app has only the files that are deployed with it", Remedy(fetch=has_downloads))
    elif origin and not is_bind and is_written and _may_be_declared(path):
        how = f"`idunno config NAME --volume {shlex.quote(path)}` also keeps what the app's load writes there"
        yield finding(f": {how}", Remedy(volumes=(path,), fetch=has_downloads))


def mounted_code(source: str, volume: str, files: Collection[str]) -> list[str]:
    """The project's modules in a volume's origin. Developers mount them to try changes without a
    build, so nothing is lost if the version has them. The arguments are as for `unmounted`."""
    origin, is_mount, _ = volume.partition(":")
    origin = _WORKING_DIRECTORY.sub(".", origin)
    if not (is_mount and origin.startswith(".")):
        return []
    place = posixpath.normpath(posixpath.join(posixpath.dirname(source), origin))
    return [name for name in files if name.endswith(".py") and (place == "." or f"{name}/".startswith(f"{place}/"))]


def lacks_code(image: Recipe) -> bool:
    """Whether a Dockerfile copies no module and no folder, and so relies on a mount."""
    suffixes = (posixpath.splitext(origin)[1] for origin, _ in image.copies)
    return all(suffix not in ("", ".py") for suffix in suffixes)


def _as_the_app_sees_it(origin: str, target: str, workdir: str, *, in_container: bool) -> str:
    """A relative path works both in the sandbox and in a container."""
    if workdir != "/" and target.startswith(f"{workdir}/"):
        return target.removeprefix(f"{workdir}/")
    if in_container:
        return target
    if workdir == "/" and origin.startswith("./") and target.endswith(origin[1:].rstrip("/")):
        return posixpath.normpath(origin)
    return re.sub(r"^/(root|home/[^/]+)/", "~/", target)


def _is_of_a_version(name: str) -> bool:
    return name.endswith(".py") or bool(weights.OF_A_VERSION.search(name))


def _may_be_declared(path: str) -> bool:
    try:
        check_volume([path], 0)
    except InvalidArgument:
        return False
    return True
