"""Which of a model's settings apply: a version's own, then the name's, then model.toml."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from idunno.features.config.api import Setting
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, entries

DEPLOY: Final = "deploy"
CONFIG: Final = "config"
MODEL_TOML: Final = "model.toml"
SOURCES: Final = (DEPLOY, CONFIG, MODEL_TOML)
"""In their order of precedence."""
_WITHOUT_RESTART: Final = (
    "workers",
    "min_workers",
    "max_workers",
    "hosts",
    "public",
    "keep_logs",
    "volume_size",
    "stop_timeout",
    "sleep_after",
    "allow_images",
    "ephemeral",
)
"""The settings that running processes follow."""


def settings_of(sources: Mapping[str, ModelConfig]) -> list[Setting]:
    """The values of these sources, by key."""
    settings, winners = list[Setting](), dict[str, str]()
    for source in sorted(sources, key=SOURCES.index):
        for key, value in entries(sources[source]).items():
            winner = winners.setdefault(_subject(key), source)
            applies = winner == source or key.startswith("network.")  # ports add up
            settings.append(Setting(key, value, source, "" if applies else winner))
    return sorted(settings, key=lambda setting: setting.key)


def restarts(before: ModelConfig, after: ModelConfig) -> bool:
    """Whether this change replaces running processes."""

    def for_processes(config: ModelConfig) -> ModelConfig:
        return replace(config, **{field: getattr(NO_CONFIG, field) for field in _WITHOUT_RESTART})

    return for_processes(after) != for_processes(before)


def _subject(key: str) -> str:
    """Keys with one subject override each other."""
    if key.startswith("secret."):
        return key.replace("secret.", "env.", 1)
    return "workers" if key in ("min-workers", "max-workers") else key
