# Downloads from a hub on loopback, for a kind that needs config.json and the weights.
from __future__ import annotations

import asyncio
import os
import sys

import pytest
from huggingface_hub import HfApi, constants, hf_hub_download, hf_hub_url, snapshot_download, try_to_load_from_cache

from idunno.base.errors import Exhausted, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.client.hub import downloads
from idunno.client.hub.cache import Cache
from idunno.client.hub.fetch import fetch
from idunno.client.hub.messages import Note, Request
from idunno.client.hub.process import without_secrets
from idunno.client.hub.sources import source_of
from idunno.models import kinds
from idunno.models.kinds.repositories import Choices
from tests.support.python_models import write
from tests.support.samples.hub import TOKEN, Hub

PLUG_IN = """
    from idunno.models.kinds.interface import Kind
    from idunno.models.kinds.repositories import Selection

    def select(repository, choices):
        if repository.json("config.json").get("model_type") != "toy":
            return None
        return Selection([name for name in repository.sizes if not name.endswith(".bin")], {"task": repository.task})

    KIND = Kind("toy", lambda path, api: None, "", select=select)
"""
TOY = {"config.json": {"model_type": "toy"}, "model.safetensors": b"weights", "pytorch_model.bin": b"the same"}
NEEDED = {"config.json", "model.safetensors"}


@pytest.fixture
def hub(tmp_path, monkeypatch):
    metadata = {"METADATA": "Name: toy\nVersion: 1", "entry_points.txt": "[idunno.kinds]\ntoy = toy_kind:KIND"}
    write(tmp_path / "site/toy-1.dist-info", metadata)
    monkeypatch.syspath_prepend(write(tmp_path / "site", {"toy_kind.py": PLUG_IN}))
    monkeypatch.setattr(kinds, "plugins", lambda: {"toy": "toy_kind:KIND"})
    for name in [name for name in os.environ if name.startswith(("HF_", "HUGGING", "TRANSFORMERS_"))]:
        monkeypatch.delenv(name)
    with Hub(tmp_path / "home") as hub:
        for name, value in hub.variables.items():
            monkeypatch.setenv(name, value)
        # This process has read the variables already.
        template = hub.url + "/{repo_id}/resolve/{revision}/{filename}"
        settings = {"ENDPOINT": hub.url, "HUGGINGFACE_CO_URL_TEMPLATE": template, "HF_HUB_CACHE": str(hub.cache)}
        settings |= {
            "HF_TOKEN_PATH": str(tmp_path / "token"),
            "HF_HUB_OFFLINE": False,
            "HF_HUB_ETAG_TIMEOUT": constants.DEFAULT_ETAG_TIMEOUT,
            "HF_HUB_DOWNLOAD_TIMEOUT": constants.DEFAULT_DOWNLOAD_TIMEOUT,
            "HF_HUB_DISABLE_TELEMETRY": True,
        }
        for name, value in settings.items():
            monkeypatch.setattr(constants, name, value)
        assert hf_hub_url("org/toy", "file").startswith(hub.url)
        assert HfApi().endpoint == hub.url
        yield hub
    sys.modules.pop("toy_kind", None)


def get(text, *, download=True, reports=None):
    return fetch(Request(source_of(text), Choices(), download), ([] if reports is None else reports).append)


def test_only_selected_files_are_downloaded_and_only_once(hub):
    commit = hub.commit("org/toy", TOY, task="playing")
    fetched = get("hf:org/toy")
    assert (fetched.commit, fetched.kind, fetched.selection.settings) == (commit, "toy", {"task": "playing"})
    assert fetched.paths.keys() == hub.asked_for() == NEEDED
    in_cache = try_to_load_from_cache("org/toy", "model.safetensors", revision=commit)
    assert fetched.paths["model.safetensors"] == in_cache
    hub.requests.clear()
    assert get(f"hf:org/toy@{commit}") == fetched
    assert hub.requests == []
    assert get("hf:org/toy") == fetched
    assert len(hub.requests) == 1


def test_a_branch_is_followed_and_a_tag_is_not(hub):
    first = hub.commit("org/toy", TOY)
    hub.repositories["org/toy"].refs["refs/pr/1"] = first
    assert get("hf:org/toy").commit == first
    second = hub.commit("org/toy", TOY | {"model.safetensors": b"better"})
    assert (get("hf:org/toy").commit, get("hf:org/toy@refs/pr/1").commit) == (second, first)


def test_code_settings_and_odd_names_are_never_asked_for(hub):
    odd = ("../up", "/root", "a/../../b", "a\\..\\b", ".git/config", "a\nb", "modeling.py", "sub/Code.PY")
    hub.commit("org/toy", TOY | dict.fromkeys((*odd, "requirements.txt", "model.toml", "idunno-entry.json"), b"x"))
    assert get("hf:org/toy").paths.keys() == hub.asked_for() == NEEDED


@pytest.mark.parametrize(
    ("files", "way_out"),
    [
        ({"config.json": {"architectures": ["LlamaForCausalLM"]}}, "name a GGUF repository.*server of your own"),
        ({"config.json": {"model_type": "toy", "auto_map": {"AutoModel": "modeling.Toy"}}}, "own code.*model.py"),
        ({"config.json": {"model_type": "toy"}, "adapter_config.json": {}}, "merge_and_unload"),
        ({"model_index.json": {}}, "diffusers"),
        ({"config.json": {"architectures": ["DetrForObjectDetection"]}}, "DetrForObjectDetection.*model.py"),
        ({"config.json": b"{"}, "not valid JSON"),
        ({"model.joblib": b"x"}, "hf download org/other"),
    ],
)
@pytest.mark.sampled
def test_an_unsupported_model_is_refused_before_its_weights_are_asked_for(hub, files, way_out):
    hub.commit("org/other", files | {"model.safetensors": b"weights"})
    with pytest.raises(InvalidArgument, match=way_out):
        get("hf:org/other")
    assert hub.asked_for() <= {"config.json"}


def test_pinning_downloads_no_weights(hub):
    commit = hub.commit("org/toy", TOY)
    assert (get("hf:org/toy", download=False).commit, hub.asked_for()) == (commit, {"config.json"})


@pytest.mark.parametrize(
    ("source", "token", "error", "text"),
    [
        ("hf:org/gated", "", PermissionDenied, "gated: accept its terms at http.*/org/gated and run `hf auth login`"),
        ("hf:org/gated", "hf_other", PermissionDenied, "with the account of your token"),
        ("hf:org/private", "", NotFound, "if it is private, run `hf auth login`"),
        ("hf:org/misspelt", TOKEN, NotFound, "check the spelling"),
        ("hf:org/private@v2", TOKEN, NotFound, "no branch, tag or commit v2"),
    ],
)
def test_a_refusal_of_the_hub_has_a_next_step(hub, monkeypatch, source, token, error, text):
    hub.commit("org/gated", TOY, access="gated")
    hub.commit("org/private", TOY, access="private")
    monkeypatch.setenv("HF_TOKEN", token)
    with pytest.raises(error, match=text):
        get(source)


@pytest.mark.parametrize(
    ("trouble", "error", "why"),
    [
        ("offline", Unavailable, "HF_HUB_OFFLINE is set"),
        (429, Exhausted, "rate limit"),
        (503, Unavailable, r"cannot be reached \(status 503"),
    ],
)
def test_the_cache_stands_in_for_the_hub(hub, monkeypatch, trouble, error, why):
    hub.commit("org/toy", TOY)
    fetched, reports = get("hf:org/toy"), []
    monkeypatch.setattr(*((constants, "HF_HUB_OFFLINE", True) if trouble == "offline" else (hub, "status", trouble)))
    assert get("hf:org/toy", reports=reports) == fetched
    assert [type(report) for report in reports] == [Note]
    assert f"from the cache, at commit {fetched.commit[:12]}" in reports[0].text
    with pytest.raises(error, match=f"hf:org/new is not in the cache, and .*{why}"):
        get("hf:org/new")
    os.unlink(fetched.paths["model.safetensors"])
    with pytest.raises(error, match=f"model.safetensors of hf:org/toy is not in the cache, and .*{why}"):
        get("hf:org/toy")


def test_files_that_another_program_has_cached_are_used_offline_only_with_their_listing(hub):
    commit = hub.commit("org/toy", TOY)
    for name in NEEDED:
        hf_hub_download("org/toy", name)
    hub.status = 503
    with pytest.raises(Unavailable, match=f"to use them as they are, deploy .*snapshots/{commit}"):
        get("hf:org/toy")
    hub.status = 0
    snapshot_download("org/toy", allow_patterns=list(NEEDED))
    hub.status = 503
    assert get("hf:org/toy").paths.keys() == NEEDED


def test_a_full_disk_and_a_truncated_file_in_the_cache_are_noticed(hub, monkeypatch):
    hub.commit("org/toy", TOY)
    with monkeypatch.context() as patch:
        patch.setattr(Cache, "free_bytes", lambda cache: 1)
        with pytest.raises(Exhausted, match="set HF_HOME"):
            get("hf:org/toy")
    assert hub.asked_for() == {"config.json"}
    os.truncate(get("hf:org/toy").paths["model.safetensors"], 3)
    with pytest.raises(InvalidArgument, match=r"has 3 bytes, but .* has 7: delete it"):
        get("hf:org/toy")


@pytest.mark.slow
@pytest.mark.real_time
async def test_timeouts_that_are_too_long_for_the_library_do_not_stop_a_download(hub, monkeypatch):
    commit = hub.commit("org/toy", TOY)
    monkeypatch.setenv("HF_HUB_ETAG_TIMEOUT", "1500000000")
    monkeypatch.setenv("HF_HUB_DOWNLOAD_TIMEOUT", "9" * 30)
    assert (await downloads.pin(source_of("hf:org/toy"), Choices(), 60, print)).revision == commit
    assert hub.asked_for() == {"config.json"}


@pytest.mark.parametrize("value", ["", "1.5", "-1", "never"])
async def test_a_timeout_that_is_no_number_of_seconds_is_named(hub, monkeypatch, value):
    monkeypatch.setenv("HF_HUB_ETAG_TIMEOUT", value)
    with pytest.raises(InvalidArgument, match=f"HF_HUB_ETAG_TIMEOUT is '{value}': set it to a whole number"):
        await downloads.pin(source_of("hf:org/toy"), Choices(), 60, print)


def test_secrets_are_taken_out_of_messages():
    said = f"{TOKEN} at https://user:password@host/file?Signature=abc failed: header b'Bearer other'"
    assert without_secrets(said, TOKEN) == "*** at https://host/file failed: header b'Bearer ***"


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_download_reports_progress_sends_no_telemetry_and_ends_when_it_is_cancelled(hub):
    hub.commit("org/toy", TOY | {"model.safetensors": bytes(24_000_000)})  # the library writes 10 MiB at a time
    hub.stalls, begun = "model.safetensors", asyncio.Event()

    def progress(done, total):
        if 0 < done < total == 24_000_000:
            begun.set()

    download = asyncio.create_task(downloads.download(source_of("hf:org/toy"), Choices(), 60, print, progress))
    await asyncio.wait([download, asyncio.create_task(begun.wait())], timeout=60, return_when=asyncio.FIRST_COMPLETED)
    assert begun.is_set()
    download.cancel()
    with pytest.raises(asyncio.CancelledError):
        await download
    assert not list(hub.cache.glob("*/snapshots/*/model.safetensors"))
    assert all("/org/toy" in path for _, path, _ in hub.requests)
    assert not any("torch" in sent["user-agent"] or "agent/" in sent["user-agent"] for _, _, sent in hub.requests)
