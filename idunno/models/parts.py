# A partial signature from one source: model.toml, or the config files in a model's folder.
#
# Rule 1: what a source omits is None or empty here, and another source supplies it.
from __future__ import annotations

from typing import Any, Literal

import msgspec

from idunno.models.hosted.needs import StatedNeeds


class TensorSpecParts(msgspec.Struct, frozen=True, omit_defaults=True):
    """A source's settings for an input or an output."""

    name: str = ""  # "": the model's only one
    batch_axis: int | bool | None = None  # False: it has none
    columns: tuple[str, ...] = ()
    meaning: str = ""
    missing: str | None = None
    type: str = ""
    shape: tuple[int | None, ...] | None = None  # of one row


class Parts(msgspec.Struct, frozen=True, omit_defaults=True):
    """A source's settings for a signature. `image` holds fields of ImagePreprocessing."""

    inputs: tuple[TensorSpecParts, ...] = ()
    outputs: tuple[TensorSpecParts, ...] = ()
    image: dict[str, Any] = {}
    image_preset: str = ""  # the name of the preprocessing in `image`
    labels: tuple[str, ...] = ()
    labels_file: str = ""  # in the model's folder, one label a line
    example: str = ""  # in the model's folder: an input on which a new version must succeed
    top_k: int | None = None
    batch: bool | Literal["request"] | None = None  # whether rows may be batched
    missing: str | None = None  # the marker for a missing string, for all text inputs
    missing_number: float | None = None  # the number that XGBoost takes for a missing value
    offset: str = ""  # the column that is added to a booster's raw score
    timeout_s: float | None = None  # for one call
    load_timeout_s: float | None = None
    processes: int = 0  # the most on a worker; 0: as many as fill its cores
    threads: int = 0  # for a web app's handlers; 0: as its command says
    parameters: tuple[str, ...] = ()  # the names of arguments that callers may pass
    dates: dict[str, str] = {}  # each date column's format; "": it is inferred
    zones: dict[str, str] = {}  # the time zone of a date column
    integers: tuple[str, ...] = ()  # the inputs of a Spark ML pipeline that were integer columns
    lists_integers: bool = False  # `integers` is given, even if it is empty
    accelerate: bool = True
    categories: tuple[str, ...] = ()  # the columns of a LightGBM model that were pandas categoricals
    env: dict[str, str] = {}  # environment variables
    needs: StatedNeeds = StatedNeeds()  # read at deploy; workers obey only the version's record

    @property
    def machine_version(self) -> int:
        """The state machine version from which no worker would ignore or refuse a setting."""
        return 12 if self.image_preset or self.zones or "like_pillow" in self.image else 0
