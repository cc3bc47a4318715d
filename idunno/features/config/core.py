"""Which of a model's settings apply: flags override the name's, which override model.toml."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from idunno.features.config.api import Setting
from idunno.models.hosted.config import ModelConfig, entries

DEPLOY: Final = "deploy"
CONFIG: Final = "config"
MODEL_TOML: Final = "model.toml"
SOURCES: Final = (DEPLOY, CONFIG, MODEL_TOML)
"""In their order of precedence."""


def settings_of(sources: Mapping[str, ModelConfig]) -> list[Setting]:
    """The values of these sources, by key."""
    settings, winners = list[Setting](), dict[str, str]()
    for source in sorted(sources, key=SOURCES.index):
        for key, value in entries(sources[source]).items():
            winner = winners.setdefault(_subject(key), source)
            applies = winner == source or key.startswith("network.")  # ports add up
            settings.append(Setting(key, value, source, "" if applies else winner))
    return sorted(settings, key=lambda setting: setting.key)


def _subject(key: str) -> str:
    """Keys with one subject override each other."""
    if key.startswith("secret."):
        return key.replace("secret.", "env.", 1)
    return "workers" if key in ("min-workers", "max-workers") else key
