# Fits scikit-learn models to a table with categories and missing values, and writes them as PMML.
# The usual converter, sklearn2pmml, is under the AGPL and refuses each new release of scikit-learn.
from __future__ import annotations

from xml.etree.ElementTree import Element, SubElement, tostring

from sklearn.compose import make_column_transformer
from sklearn.impute import SimpleImputer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

NUMBERS, WORDS = ["age", "fare"], ["sex", "port"]


def fit(estimator, table, target):
    words = make_pipeline(SimpleImputer(strategy="most_frequent"), OneHotEncoder(sparse_output=False))
    columns = make_column_transformer((SimpleImputer(), NUMBERS), (words, WORDS))
    return make_pipeline(columns, estimator).fit(table[NUMBERS + WORDS], target)


def add(parent, tag, **attributes):
    return SubElement(parent, tag, {name: str(value) for name, value in attributes.items()})


def to_pmml(pipeline) -> bytes:
    """A linear regression or a forest classifier of `fit`."""
    (numbers, words), estimator = (one for _, one, _ in pipeline[0].transformers_), pipeline[1]
    categories = dict(zip(WORDS, words[1].categories_, strict=True))
    fills = dict(zip(NUMBERS + WORDS, [*numbers.statistics_, *words[0].statistics_], strict=True))
    features = [(name, None) for name in NUMBERS] + [(name, one) for name in WORDS for one in categories[name]]
    is_forest = hasattr(estimator, "estimators_")

    root = Element("PMML", xmlns="http://www.dmg.org/PMML-4_4", version="4.4")
    add(root, "Header")
    fields = add(root, "DataDictionary")
    for name, values in (dict.fromkeys(NUMBERS) | categories | {"y": getattr(estimator, "classes_", None)}).items():
        if values is None:
            add(fields, "DataField", name=name, optype="continuous", dataType="double")
            continue
        field = add(fields, "DataField", name=name, optype="categorical", dataType="string")
        for value in values:
            add(field, "Value", value=value)

    def add_model(parent, tag):
        model = add(parent, tag, functionName="classification" if is_forest else "regression")
        schema = add(model, "MiningSchema")
        add(schema, "MiningField", name="y", usageType="target")
        for name, fill in fills.items():
            add(schema, "MiningField", name=name, missingValueReplacement=fill)
        return model

    if is_forest:
        segments = add(add_model(root, "MiningModel"), "Segmentation", multipleModelMethod="average")
        for tree in estimator.estimators_:
            add(segment := add(segments, "Segment"), "True")
            add(node := add(add_model(segment, "TreeModel"), "Node"), "True")
            _fill_node(node, tree.tree_, 0, features, estimator.classes_)
    else:
        terms = add(add_model(root, "RegressionModel"), "RegressionTable", intercept=estimator.intercept_)
        for (name, value), weight in zip(features, estimator.coef_, strict=True):
            if value is None:
                add(terms, "NumericPredictor", name=name, coefficient=weight)
            else:
                add(terms, "CategoricalPredictor", name=name, value=value, coefficient=weight)
    return tostring(root)


def _fill_node(node, tree, at, features, classes):
    if tree.children_left[at] < 0:
        shares = tree.value[at, 0]
        node.set("score", classes[shares.argmax()])
        for label, share in zip(classes, shares, strict=True):
            add(node, "ScoreDistribution", value=label, recordCount=share, probability=share)
        return
    name, value = features[tree.feature[at]]
    operators = ("lessOrEqual", "greaterThan") if value is None else ("notEqual", "equal")
    for child, operator in zip((tree.children_left[at], tree.children_right[at]), operators, strict=True):
        branch = add(node, "Node")
        add(branch, "SimplePredicate", field=name, operator=operator, value=value or tree.threshold[at])
        _fill_node(branch, tree, child, features, classes)
