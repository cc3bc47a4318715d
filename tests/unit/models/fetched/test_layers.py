"""Where fetched files lie among an image's layers."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest

from idunno.models.fetched.fitting import Misfit
from idunno.models.fetched.layers import LayerPaths, digests_of, with_fetched_layers
from idunno.models.fetched.record import Index
from idunno.models.images.image import SavedImage

PACKAGES, CODE = LayerPaths({"torch": 10**9}), LayerPaths({"app/app.py": 9})
INDEX = Index(is_container=True, archives=("f" * 64,), files={"app/models/w.pt": 9})


def position(layers, folder):
    digests = [f"sha256:{number:064}" for number in range(len(layers))]
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": {"diff_ids": digests}}).encode()
    image = SavedImage.of(config, (), Mock())
    return digests_of(with_fetched_layers(image, layers, INDEX, folder)[0].config_bytes).index("f" * 64)


@pytest.mark.parametrize(
    ("layers", "expected"),
    [
        ([PACKAGES, PACKAGES, CODE, CODE], 2),
        ([PACKAGES, CODE, LayerPaths(removed={"app/models"}), CODE], 3),
        ([PACKAGES, LayerPaths({"app/models/w.pt": 10**9}), PACKAGES, CODE], 1),
    ],
)
def test_they_lie_below_the_code_and_the_images_own_file_but_above_a_removal(tmp_path, layers, expected):
    assert position(layers, tmp_path) == expected


@pytest.mark.parametrize("layer", [LayerPaths({"app/models": 0}), LayerPaths({"app/models/w.pt": 1}, removed={"app"})])
def test_they_are_refused_if_they_would_hide_a_file(tmp_path, layer):
    with pytest.raises(Misfit, match="/app/models"):
        position([PACKAGES, layer], tmp_path)
