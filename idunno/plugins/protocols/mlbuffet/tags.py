# MLBuffet 2's HTTP API (docs/integrations/older-servers.md): a tag is a model, and its default is
# the version that serves.
#
# Why an address of its own: GET and POST of /api/v1/models/NAME mean other things in MLBuffet 1.
from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from pathlib import PurePosixPath
from typing import Final

from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.cluster import check_label, roll_back
from idunno.plugins.protocols.interface.errors import InvalidArgument, Unsupported
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.interface.stored import check_description, describe, description, stored_model
from idunno.plugins.protocols.json_values import decode_json
from idunno.plugins.protocols.mlbuffet import downloads
from idunno.plugins.protocols.mlbuffet.routes import (
    Inferrer,
    Refused,
    check_extension,
    file_name,
    json_value,
    refusal,
    respond,
    training_files,
    uploaded_model,
)

HELP: Final = b"""idunno serves MLBuffet 2's API here.

GET    /api/v1/models                   all tags
POST   /api/v1/models/TAG               upload a version: -F path=@FILE -F model_description=TEXT
GET    /api/v1/models/TAG[:VERSION]     download it
GET    /api/v1/models/TAG/information   all versions
POST   /api/v1/models/TAG/default       choose the version that serves: {"default": 2}
DELETE /api/v1/models/TAG
POST   /api/v1/models/TAG/prediction    {"values": [...]}, or an image: -F path=@FILE
POST   /api/v1/train/TAG/MODEL_FILE     -F dataset=@FILE -F script=@FILE -F requirements=@FILE
GET    /api/test, /metrics
"""
EXTENSIONS: Final = [".h5", ".onnx", ".pkl", ".pt", ".pmml", ".pb", ".mlmodel", ".zip"]
"""MLBuffet's list. The deploy says what to do with a file that no kind serves."""
SCRIPT: Final = "train.py"
RENAMING_SCRIPT: Final = """import runpy
import sys
from pathlib import Path

try:
    runpy.run_path({script!r}, run_name="__main__")
except SystemExit as end:
    if end.code:
        raise
found = [path for path in Path(__file__).parent.rglob("*") if path.name == {written!r}]
if len(found) != 1:
    sys.exit(f"the script wrote {{len(found)}} files named " + {written!r} + ": it must write one")
found[0].rename(found[0].with_name({expected!r}))
"""
"""A training looks for a file with the model's name, but here the request names the file."""


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    tags, action = Tags(gateway), gateway.action
    yield from tags.common_routes()
    yield HttpRoute("GET", "/help", lambda request: request.respond(HELP, kind=serving.TEXT), Role.READER, early=True)
    yield HttpRoute(
        "GET",
        "/api/v1/models",
        lambda request: tags.names(request, "Tag list provided"),
        Role.READER,
        allow=serving.FOR_CALLERS,
    )
    yield HttpRoute("GET", "/api/v1/models/{name}", action(tags.download), Role.READER)
    yield HttpRoute("POST", "/api/v1/models/{name}", action(tags.add_version), Role.USER)
    yield HttpRoute("DELETE", "/api/v1/models/{name}", action(tags.remove), Role.USER)
    yield HttpRoute("GET", "/api/v1/models/{name}/information", action(tags.versions), Role.READER)
    yield HttpRoute("POST", "/api/v1/models/{name}/default", action(tags.set_default), Role.USER)
    yield HttpRoute("POST", "/api/v1/train/{name}/{written}", action(tags.train_file), Role.USER)


class Tags(Inferrer):
    async def add_version(self, request: Request, name: str) -> None:
        file = uploaded_model(request)
        check_extension(file_name(file), EXTENSIONS)
        form = {
            field.name: field.content for field in serving.forms.fields(request.body, request.headers[b"content-type"])
        }
        try:
            summary = check_description(form.get("model_description", b"No description provided").decode())
        except (UnicodeDecodeError, InvalidArgument) as error:
            raise Refused(f"model_description cannot be stored: {error}") from None
        async with self._gateway.as_caller(request) as cluster:
            await self._deploy(cluster, name, file_name(file), file.content)
            await describe(cluster, name, summary)
        respond(request, f"File {file_name(file)} saved with the tag {name}", status=201)

    async def remove(self, request: Request, name: str) -> None:
        if ":" in name:
            raise Unsupported(
                "a single version cannot be deleted: POST /api/v1/models/TAG/default makes another one serve, "
                "and the oldest ones are removed automatically"
            )
        respond(request, f"Tag {name} removed successfully", headers=await self._undeploy(request, name))

    async def versions(self, request: Request, name: str) -> None:
        model, versions = self._found(name), {}
        # It names files, so it is not for anonymous readers.
        async with self._gateway.as_caller(request) as cluster:
            signature, summary = await cluster.signature(model), await description(cluster, model)
            for version in signature.versions:
                stored = await stored_model(cluster, model, version)
                first = await cluster.stat(stored.files[0].name, version=stored.files[0].version)
                versions[version] = {
                    "description": (summary or "") if version == signature.versions[-1] else "",
                    "file": downloads.download_name(stored),
                    "ml_library": signature.kind if version == signature.version else "",
                    "path": first.name.removesuffix(f"/{stored.files[0].path}"),
                    "time": f"{datetime.fromisoformat(first.created):%H:%M:%S %d/%m/%Y}",
                }
        respond(request, tag_list_versions=versions, default_version=signature.version)

    async def set_default(self, request: Request, name: str) -> None:
        text = json_value(request, "default", "No json data provided {default:string}", "No default value provided")
        version = decode_json(text, int, lambda _: Refused("Default value must be an integer"))
        model = self._found(name)
        async with self._gateway.as_caller(request) as cluster:
            await roll_back(request, cluster, model, downloads.version_number(str(version)))
        await self._wait_for_route(model, version)
        respond(request, f"Modelhost tagged as {name} updated with default version: {version}")

    async def train_file(self, request: Request, name: str, written: str) -> None:
        check_extension(written, EXTENSIONS)
        script, requirements, dataset = training_files(request)
        suffix, expected = PurePosixPath(file_name(dataset)).suffix, name + PurePosixPath(written).suffix
        # MLBuffet 2 gives its files these names, and its scripts rely on that.
        data = {f"dataset{suffix}" if suffix in (".csv", ".zip") else file_name(dataset): dataset.content}
        renaming = RENAMING_SCRIPT.format(script=SCRIPT, written=written, expected=expected).encode()
        data[SCRIPT] = script.content
        await self._train(request, check_label("model", name), ("mlbuffet.py", renaming), requirements.content, data)


PROTOCOL: Final = Protocol(routes, refusal)
