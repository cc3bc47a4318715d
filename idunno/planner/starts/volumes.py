"""The warning for a volume that a Dockerfile, Compose or a platform declares."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from typing import Final

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.changed_files import how_to_keep, is_data, volumes_for
from idunno.models.known import weights
from idunno.planner.starts.recipes import Recipe

_NOT_WRITTEN: Final = re.compile(
    r"/(etc|run|var/run|usr/lib)/.*|.*\.(env|sock|ya?ml|toml|ini|conf|pem)|.*/node_modules"
)
_DOWNLOAD_CACHE: Final = re.compile(
    r"[/._-]cache($|/(?!pip|uv|pypoetry))|/nltk_data$|/\.(keras|u2net|EasyOCR|paddleocr)"
)
_WORKING_DIRECTORY: Final = re.compile(r"^(\$\(pwd\)|`pwd`|\$PWD|\$\{PWD\})")


def unmounted(source: str, volume: str, workdir: str, files: Collection[str], *, in_container: bool) -> Finding:
    """`volume`: as `[ORIGIN:]TARGET[:MODE]` in the file `source`. `workdir`: the declared working
    directory, or "/". `files`: the project's."""
    lost = f"the volume {volume} is not mounted, and what the app writes ends with its process"
    origin, target, *modes = volume.split(":") if ":" in volume else ("", volume)
    target = posixpath.normpath(target)
    path = _as_the_app_sees_it(origin, target, workdir, in_container=in_container)
    is_read_only = "ro" in ",".join(modes).split(",") or _NOT_WRITTEN.fullmatch(target)
    in_project = posixpath.join(posixpath.dirname(source), origin if origin.startswith(".") else path)
    has_code = f"{workdir}/".startswith(f"{target}/") or _has_code(posixpath.normpath(in_project), files)
    has_downloads = in_container and bool(_DOWNLOAD_CACHE.search(target))
    is_kept = has_downloads or is_data(f"{target}/file")
    if is_read_only or (has_code and origin.startswith(".")):
        text = f"the volume {volume} is not mounted, so the app has only the files that are deployed with it"
        return Finding(Kind.VOLUME, source, text, subject=path)
    if has_code or "$" in volume.removeprefix(origin) or not is_kept:
        return Finding(Kind.VOLUME, source, lost, subject=path)
    if path.startswith("/") and not in_container:
        text = f"{lost}: only a container can keep a path outside the project"
        return Finding(Kind.VOLUME, source, text, Remedy(container=Gain.VOLUME_PATH), path)
    text = f"{lost}: {how_to_keep('NAME', [path])}"
    # A worker has no internet to fill a cache.
    return Finding(Kind.VOLUME, source, text, Remedy(volumes=volumes_for([path]), fetch=has_downloads), path)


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


def _has_code(place: str, files: Collection[str]) -> bool:
    inside = (name for name in files if f"{name}/".startswith(f"{place}/"))
    return place == "." or any(name.endswith(".py") or weights.OF_A_VERSION.search(name) for name in inside)
