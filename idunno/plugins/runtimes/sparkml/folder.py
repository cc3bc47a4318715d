# Reads the stages of a folder that Spark ML has saved, from their JSON metadata.
#
# Rule 1: the client runs this, so it opens no Parquet file, and what it reads is bounded.
# Rule 2: a stage that is not listed here is refused, and so is a parameter that the user has set
#         and that is not listed. A new release's default for a new parameter keeps old results.
from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.plugins.runtimes.interface import InvalidArgument
from idunno.plugins.runtimes.interface.finding import whole

METADATA_BYTES_MAX: Final = 8 * 1024 * 1024
"""For all stages together. Stop words and the labels of an IndexToString are the largest parts."""
STAGES_MAX: Final = 250
"""With the pipelines around them. A stage has up to three files, and a model up to 1,000."""
OLDEST: Final = (2, 4)
"""Earlier releases do not save the defaults of parameters."""
TRANSFORMERS: Final = {
    "Binarizer": "threshold thresholds",
    "Bucketizer": "handleInvalid splits splitsArray",
    "CountVectorizerModel": "binary minTF maxDF minDF vocabSize",
    "HashingTF": "binary numFeatures",
    "IDFModel": "minDocFreq",
    "ImputerModel": "missingValue strategy relativeError",
    "IndexToString": "labels",
    "MaxAbsScalerModel": "",
    "MinMaxScalerModel": "max min",
    "NGram": "n",
    "Normalizer": "p",
    "OneHotEncoderModel": "dropLast handleInvalid",
    "PCAModel": "k",
    "RegexTokenizer": "gaps minTokenLength pattern toLowercase",
    "RobustScalerModel": "withCentering withScaling lower upper relativeError",
    "StandardScalerModel": "withMean withStd",
    "StopWordsRemover": "caseSensitive locale stopWords",
    "StringIndexerModel": "handleInvalid stringOrderType",
    "Tokenizer": "",
    "VectorAssembler": "handleInvalid",
    "VectorIndexerModel": "handleInvalid maxCategories",
    "VectorSizeHint": "handleInvalid size",
    "VectorSlicer": "indices",
}
"""Each with its parameters, beside those that name columns."""
PREDICTORS: Final = {
    "DecisionTreeClassificationModel": "thresholds",
    "DecisionTreeRegressionModel": "varianceCol",
    "GBTClassificationModel": "thresholds",
    "GBTRegressionModel": "",
    "LinearRegressionModel": "",
    "LinearSVCModel": "threshold",
    "LogisticRegressionModel": "threshold thresholds",
    "NaiveBayesModel": "modelType thresholds",
    "RandomForestClassificationModel": "thresholds",
    "RandomForestRegressionModel": "",
}
RESULTS: Final = ("predictionCol", "probabilityCol", "rawPredictionCol", "leafCol", "varianceCol")
"""The parameters that name a predictor's output columns."""
_COLUMNS: Final = "inputCol inputCols outputCol outputCols"
_OF_PREDICTORS: Final = (
    "featuresCol labelCol predictionCol probabilityCol rawPredictionCol leafCol "
    # These matter only in training.
    "aggregationDepth bootstrap cacheNodeIds checkpointInterval elasticNetParam epsilon family featureSubsetStrategy "
    "fitIntercept impurity intermediateStorageLevel loss lossType lowerBoundsOnCoefficients lowerBoundsOnIntercepts "
    "maxBins maxBlockSizeInMB maxDepth maxIter maxMemoryInMB minInfoGain minInstancesPerNode minWeightFractionPerNode "
    "numTrees regParam seed smoothing solver standardization stepSize subsamplingRate tol upperBoundsOnCoefficients "
    "upperBoundsOnIntercepts validationIndicatorCol validationTol weightCol"
)
_TUNED: Final = ("CrossValidatorModel", "TrainValidationSplitModel")
_OF_SPARK: Final = re.compile(r"(?:org\.apache\.spark|pyspark)\.ml\.(?:\w+\.)?(\w+)")
_NOT_FINITE: Final = {"Inf": float("inf"), "-Inf": float("-inf"), "NaN": float("nan")}


class _Metadata(msgspec.Struct, rename="camel"):
    class_: str = msgspec.field(name="class")
    spark_version: str = ""
    param_map: dict[str, Any] = {}
    default_param_map: dict[str, Any] = {}
    num_features: int = 0
    num_classes: int = 0


@dataclass(frozen=True, slots=True)
class Stage:
    kind: str
    """The name of its class."""
    path: Path
    release: tuple[int, int]
    params: Mapping[str, Any]
    features: int
    classes: int
    """This and `features`: only of trees."""

    def __str__(self) -> str:
        return self.kind.removesuffix("Model")

    def param(self, name: str, type_: Any) -> Any:
        """Raises InvalidArgument."""
        value = self.params.get(name)
        try:
            return msgspec.convert(_with_floats(value) if "float" in str(type_) else value, type_)
        except msgspec.ValidationError as error:
            raise self.damaged(f"its parameter {name}: {error}") from None

    def choice(self, name: str, *choices: str) -> str:
        """Raises InvalidArgument."""
        if (value := self.param(name, str)) not in choices:
            raise self.unsupported(f"{name} = {value[:40]!r}", f"use {' or '.join(choices)}")
        return str(value)

    def keeps_invalid(self) -> bool:
        return self.choice("handleInvalid", "error", "skip", "keep") == "keep"

    def inputs(self) -> list[str]:
        if self.kind in PREDICTORS:
            return [self.param("featuresCol", str)]
        return self.param("inputCols", list[str] | None) or [self.param("inputCol", str)]

    def outputs(self) -> list[str]:
        """A predictor's are in the order of RESULTS, and "" where it has none."""
        if self.kind in PREDICTORS:
            return [self.param(name, str | None) or "" for name in RESULTS]
        if self.kind == "VectorSizeHint":
            return self.inputs()
        names: list[str] = self.param("outputCols", list[str] | None) or [self.param("outputCol", str)]
        if len(names) != (1 if self.kind == "VectorAssembler" else len(self.inputs())):
            raise self.damaged("its input and output columns differ in number")
        return names

    def damaged(self, why: str) -> InvalidArgument:
        return _damaged(f"{self.kind} in {self.path.name}", why)

    def unsupported(self, what: str, advice: str) -> InvalidArgument:
        return InvalidArgument(f"{self} with {what} cannot be served without Spark: {advice}")


def _with_floats(value: Any, depth: int = 2) -> Any:
    """Spark writes the numbers that JSON lacks as strings."""
    if isinstance(value, list) and depth:
        return [_with_floats(one, depth - 1) for one in value]
    return _NOT_FINITE.get(value, value) if isinstance(value, str) else value


def _damaged(what: object, why: str) -> InvalidArgument:
    return InvalidArgument(f"{what} is incomplete or damaged ({why}): save or copy the Spark model again")


def parts(folder: Path) -> list[Path]:
    """The files of a table, without Hadoop's _SUCCESS and checksums."""
    return [whole(path) for path in sorted(folder.glob("part-*")) if not path.is_dir()]


class Folder:
    """Raises InvalidArgument, OSError."""

    def __init__(self, root: Path) -> None:
        self.metadata: list[Path] = []
        """The files that were read."""
        self._bytes, self._folders = 0, 0
        self.stages = list(self._stages(root))
        """In the order in which rows pass them."""
        if not self.stages:
            raise InvalidArgument(f"the pipeline {root.name} has no stages: save one that has")

    def _stages(self, folder: Path) -> Iterator[Stage]:
        found = self._read(folder)
        kind = named[1] if (named := _OF_SPARK.fullmatch(found.class_)) else found.class_
        if named and kind in _TUNED:
            yield from self._stages(folder / "bestModel")
        elif named and kind == "PipelineModel":
            uids = found.param_map.get("stageUids")
            if not isinstance(uids, list) or not all(isinstance(uid, str) and "/" not in uid for uid in uids):
                raise _damaged(folder, "its stages are not listed")
            for at, uid in enumerate(uids):
                yield from self._stages(folder / "stages" / f"{at:0{len(str(len(uids)))}}_{uid}")
        elif named and (kind in TRANSFORMERS or kind in PREDICTORS):
            yield _stage(kind, folder, found)
        elif named and (kind == "Pipeline" or f"{kind}Model" in (*TRANSFORMERS, *PREDICTORS, *_TUNED)):
            raise InvalidArgument(f"{folder} holds a {kind}, which is not trained: save the model that fit() returns")
        else:
            raise InvalidArgument(
                f"the stage {kind[:120]} ({folder.name}) cannot be served without Spark: see `idunno docs spark-ml-and-jvm` for "
                "the stages that can, and for ways around it"
            )

    def _read(self, folder: Path) -> _Metadata:
        self._folders += 1
        if self._folders > STAGES_MAX:
            raise InvalidArgument(f"the pipeline has more than {STAGES_MAX} stages: use inputCols to join similar ones")
        files = [path for path in parts(folder / "metadata") if path.stat().st_size]
        if len(files) != 1:
            raise _damaged(folder, f"metadata/ has {len(files)} part files with content, not one")
        self._bytes += files[0].stat().st_size
        if self._bytes > METADATA_BYTES_MAX:
            raise _damaged(folder, f"the metadata has more than {METADATA_BYTES_MAX >> 20} MiB")
        self.metadata += files
        try:
            found = json.loads(files[0].read_bytes())  # stages of Python may have NaN, which msgspec refuses
            msgspec.json.encode(found)  # refuses lone surrogates
            return msgspec.convert(found, _Metadata)
        except (ValueError, RecursionError) as error:
            raise _damaged(files[0], str(error)) from None


def _stage(kind: str, folder: Path, found: _Metadata) -> Stage:
    release = re.match(r"(\d{1,4})\.(\d{1,4})", found.spark_version)
    if release is None or (int(release[1]), int(release[2])) < OLDEST:
        raise InvalidArgument(
            f"{folder} was saved by Spark {found.spark_version[:20]}: load it with Spark 2.4 or later, and save it again"
        )
    params = found.default_param_map | found.param_map
    stage = Stage(kind, folder, (int(release[1]), int(release[2])), params, found.num_features, found.num_classes)
    known = f"{_OF_PREDICTORS} {PREDICTORS[kind]}" if kind in PREDICTORS else f"{_COLUMNS} {TRANSFORMERS[kind]}"
    for name in sorted(found.param_map.keys() - known.split()):
        raise stage.unsupported(f"the parameter {name[:60]}", "train it without that parameter")
    return stage
