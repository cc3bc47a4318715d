# Table models whose rows interact in the usual ways, for tests of isolation.
from __future__ import annotations

from typing import NamedTuple


class Code(NamedTuple):
    returned: str
    toml: str = ""


MODELS = {
    "sorts": Code("{'y': x.sort_values(), 'noise': noise}"),
    "normalises": Code("{'y': x / x.abs().max()}"),
    "imputes": Code("{'y': x.fillna(x.mean())}"),
    "adds-noise": Code("{'y': x * 2, 'noise': x + noise}"),
    "clips-outliers": Code("{'y': x.mask(x > 1000, x.min())}"),  # no check on usual rows can see that
    "looks-up": Code("{'y': batch['shop'].astype(str).map({'7': 70, '8': 80}).fillna(0) + x}", "batch = true"),
}


def source(name):
    return (
        "import numpy as np\nimport pandas as pd\n"
        "def predict(batch: pd.DataFrame):\n"
        "    x, noise = batch['x'].astype(float), np.random.rand(len(batch))\n"
        f"    return {MODELS[name].returned}\n"
    )


def deterministic(response):
    """The outputs without their random field, or the code of the error."""
    return response if isinstance(response, str) else [output["y"] for output in response]
