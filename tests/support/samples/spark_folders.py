# Writes small folders in the format of Spark ML, without Spark.
from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

DOUBLES, INTEGERS = pa.list_(pa.float64()), pa.list_(pa.int32())
VECTOR = pa.struct({"type": pa.int8(), "size": pa.int32(), "indices": INTEGERS, "values": DOUBLES})
MATRIX = pa.struct(
    {"type": pa.int8(), "numRows": pa.int32(), "numCols": pa.int32(), "colPtrs": INTEGERS, "rowIndices": INTEGERS}
    | {"values": DOUBLES, "isTransposed": pa.bool_()}
)
SPLIT = pa.struct({"featureIndex": pa.int32(), "leftCategoriesOrThreshold": DOUBLES, "numCategories": pa.int32()})
NODE = pa.struct(
    {"id": pa.int32(), "prediction": pa.float64(), "impurity": pa.float64(), "impurityStats": DOUBLES}
    | {"rawCount": pa.int64(), "gain": pa.float64(), "leftChild": pa.int32(), "rightChild": pa.int32(), "split": SPLIT}
)
PREDICTOR = {"featuresCol": "features", "labelCol": "label", "predictionCol": "prediction"}
CLASSIFIER = PREDICTOR | {"probabilityCol": "probability", "rawPredictionCol": "rawPrediction"}


@dataclass
class Stage:
    kind: str
    """Below org.apache.spark.ml, as in "feature.Tokenizer"."""
    params: dict
    tables: dict[str, pa.Table] = field(default_factory=dict)
    extra: dict = field(default_factory=dict)
    """Other fields of its metadata."""
    stages: Sequence[Stage] = ()

    def save(self, folder: Path) -> Path:
        uids = [f"{stage.kind.rpartition('.')[2]}_{at}" for at, stage in enumerate(self.stages)]
        params = {"stageUids": uids} if self.kind == "PipelineModel" else self.params
        metadata = {"class": f"org.apache.spark.ml.{self.kind}", "timestamp": 0, "sparkVersion": "3.5.1"}
        metadata |= {"uid": folder.name.partition("_")[2] or "model", "paramMap": params, "defaultParamMap": {}}
        for name in ("metadata", *self.tables):
            (folder / name).mkdir(parents=True)
            (folder / name / "_SUCCESS").touch()
        (folder / "metadata" / "part-00000").write_text(json.dumps(metadata | self.extra) + "\n")
        for name, table in self.tables.items():
            pq.write_table(table, folder / name / "part-00000-c000.snappy.parquet")
        for at, (stage, uid) in enumerate(zip(self.stages, uids, strict=True)):
            stage.save(folder / "stages" / f"{at:0{len(str(len(uids)))}}_{uid}")
        return folder


def pipeline(*stages: Stage) -> Stage:
    return Stage("PipelineModel", {}, stages=stages)


def vector(values: Sequence[float]) -> pa.Array:
    return pa.array([{"type": 1, "values": list(map(float, values))}], VECTOR)


def feature(kind: str, source: str, made: str, data: dict | None = None, **params) -> Stage:
    """`data`: its table's columns."""
    tables = {"data": pa.table(data)} if data else {}
    return Stage(f"feature.{kind}", {"inputCol": source, "outputCol": made, **params}, tables)


def assembler(columns: Sequence[str], invalid: str = "error", made: str = "features") -> Stage:
    return Stage("feature.VectorAssembler", {"inputCols": list(columns), "outputCol": made, "handleInvalid": invalid})


def indexer(source: str, made: str, labels: Sequence[str], invalid: str = "error") -> Stage:
    return feature("StringIndexerModel", source, made, {"labelsArray": [[list(labels)]]}, handleInvalid=invalid)


def linear(weights: Sequence[float], intercept: float = 0.0, **params) -> Stage:
    table = pa.table({"intercept": [float(intercept)], "coefficients": vector(weights), "scale": [1.0]})
    return Stage("regression.LinearRegressionModel", PREDICTOR | params, {"data": table})


def logistic(weights: Sequence[float], intercept: float = 0.0, **params) -> Stage:
    matrix = {"type": 1, "numRows": 1, "numCols": len(weights), "values": list(map(float, weights))}
    table = {"numClasses": pa.array([2], pa.int32()), "numFeatures": pa.array([len(weights)], pa.int32())}
    table |= {"interceptVector": vector([intercept])}
    table |= {"coefficientMatrix": pa.array([matrix | {"isTransposed": True}], MATRIX), "isMultinomial": [False]}
    params = CLASSIFIER | {"threshold": 0.5} | params
    return Stage("classification.LogisticRegressionModel", params, {"data": pa.table(table)})


def nodes(tree, first: int = 0) -> list[dict]:
    """A leaf is a list of counts by class. A split is (feature, threshold, left, right), where the
    threshold may be (left categories, number of categories)."""
    node = {"id": first, "prediction": 0.0, "impurity": 0.0, "rawCount": 1, "gain": -1.0}
    if isinstance(tree, list):
        split = {"featureIndex": -1, "leftCategoriesOrThreshold": [], "numCategories": -1}
        node |= {"prediction": float(tree.index(max(tree))), "impurityStats": tree}
        return [node | {"leftChild": -1, "rightChild": -1, "split": split}]
    column, test, left, right = tree
    bounds, arity = test if isinstance(test, tuple) else ([test], -1)
    left = nodes(left, first + 1)
    right = nodes(right, first + 1 + len(left))
    split = {"featureIndex": column, "leftCategoriesOrThreshold": bounds, "numCategories": arity}
    node |= {"impurityStats": left[0]["impurityStats"], "leftChild": first + 1, "rightChild": right[0]["id"]}
    return [node | {"split": split}, *left, *right]


def forest(trees: Sequence, features: int, **params) -> Stage:
    """A classifier. `trees`: as for `nodes`, or its results."""
    each = [tree if isinstance(tree[0], dict) else nodes(tree) for tree in trees]
    ids = pa.array([at for at, tree in enumerate(each) for _ in tree], pa.int32())
    data = pa.table({"treeID": ids, "nodeData": pa.array([node for tree in each for node in tree], NODE)})
    of_tree = {"class": "org.apache.spark.ml.classification.DecisionTreeClassificationModel", "timestamp": 0}
    of_tree |= {"sparkVersion": "3.5.1", "uid": "tree", "paramMap": {}, "defaultParamMap": {}}
    listed = {"treeID": pa.array(range(len(each)), pa.int32()), "metadata": [json.dumps(of_tree)] * len(each)}
    return Stage(
        "classification.RandomForestClassificationModel",
        CLASSIFIER | {"impurity": "gini", "numTrees": len(each)} | params,
        {"data": data, "treesMetadata": pa.table(listed | {"weights": [1.0] * len(each)})},
        {"numFeatures": features, "numClasses": len(each[0][0]["impurityStats"]), "numTrees": len(each)},
    )


def logistic_pipeline(
    folder: Path, weights: dict[str, float], intercept: float = 0.0, labels: Sequence[str] = ()
) -> Path:
    """A saved pipeline over these numeric columns. It returns `label` (0 or 1, or one of two
    `labels`) and `probabilities`, the second of which is the sigmoid of the weighted sum."""
    stages = [assembler(list(weights)), logistic(list(weights.values()), intercept)]
    return pipeline(*([indexer("class", "label", labels)] if labels else []), *stages).save(folder)
