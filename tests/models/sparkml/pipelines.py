# Trains and saves pipelines in one Spark session, and records what Spark answers for each row.
from __future__ import annotations

import json
import math
import os
import random
import sys
from dataclasses import dataclass, field
from pathlib import Path

SCHEMA = (
    "x double, y double, age double, count int, grade double, colour string, city string, flag boolean, text string, "
    "kind string, two double, target double"
)
WORDS = [
    *("the", "a", "good", "bad", "Fine", "AWFUL", "film", "plot", "actor", "naïve", "Straße", "İstanbul", "東京", "😀"),
    *("it's", "co-op", "x", "ab", "abc", "abcd", "abcde", "42"),
]
TEXTS = [
    *("", " ", "  good  film ", "good\tbad\nplot\x0bx\x0cab\rabc", "good\u00a0bad\u2003plot\x1cx\x85ab", "The THE the"),
    *("ΟΔΟΣ ΣΟΦΟΣ, Σ ΑΣ1Α Α1Σ ΑΣ-Α ΑΣ.Α ΑΣ:Α", "İI ǅ ẞ", "😀 😀😀 é 𝒜b", "a,b;;c,", ",a", "x_y 4.2 ٤٢ [a]^b\\c&d"),
]
NUMBERS = ["x", "y", "count"]
INVALID = ("error", "skip", "keep")
NAMES = [
    *(
        "logistic",
        "logistic_thresholds",
        "logistic_sparse_weights",
        "multinomial",
        "multinomial_of_two",
        "svc",
        "linear",
    ),
    *("tree", "stump", "forest", "boosted", "tree_regressor", "forest_regressor", "boosted_regressor"),
    *("text", "text_forest", "bayes", "stacked", "nested", "cross_validated", "validated"),
    *("words", "sigmas", "ngrams", "hashes", "old_hashes", "wide_scalers", "scalers", "imputers"),
    *("pattern_gaps", "pattern_long", "pattern_matches", "pattern_letters", "one_hot_error", "one_hot_keep"),
    *(f"{stage}_{invalid}" for stage in ("indexer", "buckets", "vector_indexer") for invalid in INVALID),
]
"""Those of `cases`, which needs a session."""
CUTS = [-math.inf, -1.0, 0.0, 0.5, math.inf]


def rows(count: int, seed: int) -> list[dict]:
    chance, found = random.Random(seed), []
    for _ in range(count):
        x, y, colour = chance.gauss(0, 1), chance.gauss(5, 3), chance.choice(["red", "green", "blue", "grün", "NA"])
        text, number = " ".join(chance.choices(WORDS, k=chance.randint(1, 9))), chance.randint(0, 3)
        score = x + 0.2 * y + (colour in ("red", "NA")) + ("good" in text) - (number == 2) + chance.gauss(0, 0.3)
        row = {"x": x, "y": y, "age": chance.choice([None, 20.5, 33.0, 61.0]), "count": number}
        row |= {"grade": chance.choice([1.0, 2.5, 1e7]), "colour": colour, "city": f"c{chance.randint(0, 5)}"}
        row |= {"flag": chance.random() < 0.5, "text": text, "kind": ["low", "mid", "high"][(score > 1) + (score > 2)]}
        found.append(row | {"two": float(score > 1.5), "target": score})
    return found


def odd(*cells: tuple[str, object]) -> list[dict]:
    """An ordinary row for each cell, with that cell."""
    return [row | {name: cell} for row, (name, cell) in zip(rows(len(cells), 3), cells, strict=True)]


@dataclass
class Case:
    stages: list
    columns: list[str]
    """Spark's columns to record."""
    odd: list[dict] = field(default_factory=list)
    """Rows that Spark may skip, or fail on."""
    toml: str = ""
    version: str = ""
    """The folder claims to be of this release, and Spark loads it again."""


def cases() -> dict[str, Case]:
    from pyspark.ml import Pipeline
    from pyspark.ml import classification as c
    from pyspark.ml import feature as f
    from pyspark.ml import regression as r
    from pyspark.ml.evaluation import RegressionEvaluator
    from pyspark.ml.tuning import CrossValidator, TrainValidationSplit

    def step(kind, source, made, **params):
        return kind(inputCol=source, outputCol=made, **params)

    def assemble(columns=NUMBERS, made="features", **params):
        return f.VectorAssembler(inputCols=columns, outputCol=made, **params)

    def index(invalid):
        sources = ["colour", "count", "grade", "city"]
        return f.StringIndexer(inputCols=sources, outputCols=[f"{one}_i" for one in sources], handleInvalid=invalid)

    def tokens(pattern, **params):
        return Case([step(f.RegexTokenizer, "text", "words", pattern=pattern, **params)], ["words"], texts)

    def tuned(kind, **params):
        model = r.LinearRegression(labelCol="target")
        grid = [{model.regParam: 5.0}, {model.regParam: 0.01}]
        pipeline, evaluator = Pipeline(stages=[assemble(), model]), RegressionEvaluator(labelCol="target")
        return kind(estimator=pipeline, estimatorParamMaps=grid, evaluator=evaluator, seed=1, **params)

    label, words = step(f.StringIndexer, "kind", "label"), step(f.Tokenizer, "text", "words")
    indexed = ["colour_i", "count_i", "grade_i", "city_i"]
    mixed = [index("keep"), assemble(["x", "y", *indexed], handleInvalid="keep")]
    new = odd(("colour", "pink"), ("colour", None), ("count", 9), ("count", None), ("grade", 0.5), ("city", "C1"))
    missing = odd(("x", None), ("y", math.nan), ("x", 0.0), ("y", 1e300))
    texts = odd(*(("text", text) for text in TEXTS))
    classes, value = ["prediction", "probability"], ["prediction"]
    norms, chance = [f"norm{at}" for at in range(4)], random.Random(1)
    greek = ["".join(chance.choices("ΣΣΣΑαa1-.,'_: \u0301東א", k=chance.randint(1, 6))) for _ in range(3000)]
    few = {"maxIter": 5}
    found = {
        "logistic": Case([assemble(), c.LogisticRegression(labelCol="two", threshold=0.3, **few)], classes, missing),
        "logistic_thresholds": Case(
            [*mixed, c.LogisticRegression(labelCol="two", thresholds=[0.2, 0.7], **few)], classes, new + missing
        ),
        "logistic_sparse_weights": Case(
            [
                *(step(f.StringIndexer, "city", "i"), step(f.OneHotEncoder, "i", "hot")),
                assemble(["x", "age", "hot"], handleInvalid="skip"),
                c.LogisticRegression(labelCol="two", regParam=0.2, elasticNetParam=1.0, **few),
            ],
            classes,
        ),
        "multinomial": Case(
            [
                *(label, index("keep"), f.OneHotEncoder(inputCols=indexed[:2], outputCols=["a", "b"])),
                *(step(f.Imputer, "age", "age"), assemble(["x", "a", "age", "b", "flag"], "raw")),
                step(f.StandardScaler, "raw", "features", withMean=True),
                c.LogisticRegression(thresholds=[0.5, 0.2, 0.3], **few),
            ],
            classes,
            new,
            toml="integers = []",
        ),
        "multinomial_of_two": Case(
            [assemble(), c.LogisticRegression(labelCol="two", family="multinomial", threshold=0.9, **few)], classes
        ),
        "svc": Case([assemble(), c.LinearSVC(labelCol="two", threshold=0.4, **few)], value),
        "linear": Case([assemble(handleInvalid="skip"), r.LinearRegression(labelCol="target")], value, missing),
        "tree": Case([label, *mixed, c.DecisionTreeClassifier(maxDepth=7)], classes, new + missing),
        "stump": Case([assemble(), c.DecisionTreeClassifier(labelCol="two", maxDepth=0)], classes),
        "forest": Case(
            [
                step(f.StringIndexer, "kind", "label", handleInvalid="keep"),
                *(*mixed, c.RandomForestClassifier(numTrees=7, seed=1).setThresholds([0.3, 0.2, 0.4, 0.1])),
                step(f.IndexToString, "prediction", "name", labels=["A", "B", "C", "D"]),
            ],
            [*classes, "name"],
            new + missing,
        ),
        "boosted": Case([*mixed, c.GBTClassifier(labelCol="two", maxIter=3, seed=1)], classes, new + missing),
        "tree_regressor": Case([*mixed, r.DecisionTreeRegressor(labelCol="target")], value, new + missing),
        "forest_regressor": Case(
            [
                *(
                    assemble(made="raw"),
                    step(f.VectorIndexer, "raw", "features", maxCategories=4, handleInvalid="keep"),
                ),
                r.RandomForestRegressor(labelCol="target", numTrees=5, seed=1),
            ],
            value,
            odd(("count", 9), ("count", -1)),
        ),
        "boosted_regressor": Case([*mixed, r.GBTRegressor(labelCol="target", maxIter=3, seed=1)], value, new + missing),
        "text": Case(
            [
                *(words, step(f.StopWordsRemover, "words", "kept"), step(f.HashingTF, "kept", "counts")),
                *(step(f.IDF, "counts", "weights"), assemble(["weights", "x"])),
                c.LogisticRegression(labelCol="two", maxIter=3),
            ],
            classes,
            texts,
        ),
        "text_forest": Case(
            [
                *(label, words, step(f.HashingTF, "words", "features", numFeatures=1000)),
                c.RandomForestClassifier(numTrees=3, featureSubsetStrategy="all", seed=1),
            ],
            classes,
            texts,
        ),
        "bayes": Case([label, words, step(f.CountVectorizer, "words", "features"), c.NaiveBayes()], classes, texts),
        "stacked": Case(
            [
                assemble(),
                c.LogisticRegression(
                    labelCol="two", predictionCol="p", probabilityCol="q", rawPredictionCol="r", **few
                ),
                assemble(["p", "q", "r", "y"], "second"),
                r.LinearRegression(featuresCol="second", labelCol="target", regParam=0.1),
            ],
            value,
        ),
        "nested": Case([Pipeline(stages=[label, assemble()]), c.DecisionTreeClassifier()], classes),
        "cross_validated": Case([tuned(CrossValidator, numFolds=2)], value),
        "validated": Case([tuned(TrainValidationSplit)], value),
        "words": Case([words], ["words"], texts),
        "sigmas": Case([words], ["words"], odd(*(("text", text) for text in greek))),
        "ngrams": Case(
            [
                step(f.RegexTokenizer, "text", "words", toLowercase=False),
                step(f.StopWordsRemover, "words", "kept", stopWords=["THE", "straße"]),
                step(f.StopWordsRemover, "words", "exact", stopWords=["the", "fine"], caseSensitive=True),
                step(f.NGram, "kept", "pairs"),
                step(f.CountVectorizer, "words", "often", minTF=0.3),
                step(f.CountVectorizer, "words", "twice", minTF=2.0, binary=True),
                step(f.HashingTF, "pairs", "hashed", numFeatures=37, binary=True),
            ],
            ["exact", "often", "twice", "hashed"],
            texts,
        ),
        "hashes": Case([words, step(f.HashingTF, "words", "hashed")], ["hashed"], texts),
        "old_hashes": Case([words, step(f.HashingTF, "words", "hashed")], ["hashed"], texts, version="2.4.8"),
        "wide_scalers": Case(
            [
                *(words, step(f.HashingTF, "words", "v", numFeatures=5000), step(f.Normalizer, "v", "unit")),
                *(step(f.StandardScaler, "v", "scaled"), step(f.Binarizer, "v", "many", threshold=1.0)),
            ],
            ["unit", "scaled", "many"],
            texts,
        ),
        "pattern_gaps": tokens(r"\W", minTokenLength=0),
        "pattern_long": tokens(r"[\s,;]+|\.", minTokenLength=2),
        "pattern_matches": tokens(r"(\w|')+?\d{1,2}|[^\s\p{Punct}a-c]+|\[.", gaps=False),
        "pattern_letters": tokens(r"[^\p{L}\p{Nd}]+", toLowercase=False),
        "scalers": Case(
            [
                step(f.Binarizer, "y", "constant", threshold=-99.0),
                assemble([*NUMBERS, "constant"], "v", handleInvalid="keep"),
                *(step(f.StandardScaler, "v", "standard"), step(f.MinMaxScaler, "v", "range", min=-1.0, max=3.0)),
                *(step(f.MaxAbsScaler, "v", "largest"), step(f.RobustScaler, "v", "robust", withCentering=True)),
                *(step(f.Normalizer, "v", f"norm{at}", p=p) for at, p in enumerate([1.0, 2.0, 3.0, math.inf])),
                *(step(f.Binarizer, "v", "signs", threshold=-0.5), step(f.Binarizer, "x", "sign")),
                step(f.VectorSlicer, "v", "sliced", indices=[2, 0]),
                step(f.PCA, "v", "components", k=2),
            ],
            ["standard", "range", "largest", "robust", "signs", "sign", "sliced", "components", *norms],
            odd(("x", math.nan), ("y", None), ("x", 0.0)),
        ),
        "imputers": Case(
            [
                f.Imputer(inputCols=["age", "count"], outputCols=["a", "b"]),
                step(f.Imputer, "grade", "c", strategy="median", missingValue=2.5),
            ],
            ["a", "b", "c"],
            odd(("count", None), ("age", math.nan), ("grade", None)),
            toml='integers = ["count"]',
        ),
    }
    for invalid in INVALID:
        found[f"indexer_{invalid}"] = Case([index(invalid)], indexed, new)
        found[f"buckets_{invalid}"] = Case(
            [
                f.Bucketizer(
                    splitsArray=[CUTS, [-20, 5, 30]], inputCols=["x", "y"], outputCols=["a", "b"], handleInvalid=invalid
                )
            ],
            ["a", "b"],
            odd(("x", math.nan), ("x", 0.5), ("x", -0.0), ("y", 30.0), ("y", -20.0), ("y", 31.0)),
        )
        found[f"vector_indexer_{invalid}"] = Case(
            [
                assemble(["x", "count", "grade", "flag", "two"], "v"),
                step(f.VectorIndexer, "v", "indexed", maxCategories=4, handleInvalid=invalid),
            ],
            ["indexed"],
            # Spark does not look at the zeros of a vector that it holds sparsely.
            [*odd(("count", 9), ("grade", 0.0)), odd(("grade", 0.0))[0] | {"count": 0, "flag": False, "two": 0.0}],
        )
    for invalid in ("error", "keep"):
        found[f"one_hot_{invalid}"] = Case(
            [step(f.OneHotEncoder, "count", f"{drop}", dropLast=drop, handleInvalid=invalid) for drop in (True, False)],
            ["True", "False"],
            odd(("count", 4), ("count", -1)),
        )
    assert sorted(found) == sorted(NAMES)
    return found


def session():
    from pyspark.sql import SparkSession

    os.environ |= {"PYSPARK_PYTHON": sys.executable, "SPARK_LOCAL_IP": "127.0.0.1"}
    builder = SparkSession.builder.master("local[1]")
    for key, value in {
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.extraJavaOptions": os.environ.get("JAVA_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"),
        "spark.sql.shuffle.partitions": "1",
    }.items():
        builder = builder.config(key, value)
    spark = builder.getOrCreate()
    spark.sparkContext.setLogLevel("OFF")
    return spark


def _plain(value):
    if hasattr(value, "toArray") and len(value) > 4096:
        pairs = [(int(at), float(one)) for at, one in zip(value.indices, value.values, strict=True) if one]
        return {"size": len(value), "indices": [at for at, _ in pairs], "values": [one for _, one in pairs]}
    return value.toArray().tolist() if hasattr(value, "toArray") else value


def _answers(spark, model, given: list[dict], columns: list[str]) -> list[dict | None]:
    """None for a row that Spark skips, or fails on."""
    from py4j.protocol import Py4JJavaError
    from pyspark.errors import PySparkException

    frame = spark.createDataFrame([(at, *row.values()) for at, row in enumerate(given)], f"id int, {SCHEMA}")
    try:
        found = {row.id: row for row in model.transform(frame).select("id", *columns).collect()}
    except Py4JJavaError, PySparkException:
        return [None] if len(given) == 1 else [_answers(spark, model, [row], columns)[0] for row in given]
    return [{name: _plain(found[at][name]) for name in columns} if at in found else None for at in range(len(given))]


def record(spark, case: Case, folder: Path) -> None:
    """Saves the model in `folder`, and rows with Spark's answers beside it."""
    from pyspark.ml import Pipeline

    training = spark.createDataFrame([tuple(row.values()) for row in rows(300, 1)], SCHEMA).cache()
    is_tuned = hasattr(case.stages[0], "estimatorParamMaps")
    model = (case.stages[0] if is_tuned else Pipeline(stages=case.stages)).fit(training)
    model.write().overwrite().save(str(folder))
    if case.version:
        for path in folder.glob("**/metadata/part-*"):
            path.write_text(json.dumps(json.loads(path.read_text()) | {"sparkVersion": case.version}))
            path.with_name(f".{path.name}.crc").unlink()
        model = type(model).load(str(folder))
    if case.toml:
        (folder / "model.toml").write_text(case.toml)
    parts = [part for part in (rows(60, 2), case.odd) if part]
    answers = [answer for part in parts for answer in _answers(spark, model, part, case.columns)]
    folder.with_suffix(".json").write_text(
        json.dumps({"rows": [row for part in parts for row in part], "answers": answers})
    )
    training.unpersist()
