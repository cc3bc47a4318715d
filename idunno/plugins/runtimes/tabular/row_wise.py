# The library classes that are known to work row by row, so that rows of different requests may
# share a call.
#
# Rule 1: a model counts only if every step in it is listed. A subclass is not its base class.
# Rule 2: left out on purpose: what iterates until the whole batch converges (NMF, IterativeImputer,
#         LatentDirichletAllocation), and what draws random numbers (DummyClassifier).
from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import ROW_WISE
from idunno.plugins.runtimes.tabular.estimators import class_of, is_element_wise, library_of

_CLASSES: Final = {
    "xgboost": "Booster XGBClassifier XGBRanker XGBRegressor XGBRFClassifier XGBRFRegressor",
    "lightgbm": "Booster LGBMClassifier LGBMRanker LGBMRegressor",
    "catboost": "CatBoost CatBoostClassifier CatBoostRanker CatBoostRegressor",
    "sklearn": """
        ColumnTransformer FeatureUnion FrozenEstimator FunctionTransformer Pipeline TransformedTargetRegressor
        GridSearchCV HalvingGridSearchCV HalvingRandomSearchCV RandomizedSearchCV

        Binarizer KBinsDiscretizer LabelBinarizer LabelEncoder MaxAbsScaler MinMaxScaler Normalizer OneHotEncoder
        OrdinalEncoder PolynomialFeatures PowerTransformer QuantileTransformer RobustScaler SplineTransformer
        StandardScaler TargetEncoder KNNImputer MissingIndicator SimpleImputer
        CountVectorizer DictVectorizer FeatureHasher HashingVectorizer TfidfTransformer TfidfVectorizer
        GenericUnivariateSelect RFE RFECV SelectFdr SelectFpr SelectFromModel SelectFwe SelectKBest SelectPercentile
        SequentialFeatureSelector VarianceThreshold
        FactorAnalysis FastICA IncrementalPCA PCA TruncatedSVD Nystroem RBFSampler PLSRegression

        ARDRegression BayesianRidge ElasticNet ElasticNetCV GammaRegressor HuberRegressor Lars Lasso LassoCV LassoLars
        LinearRegression LogisticRegression LogisticRegressionCV MultiTaskElasticNet MultiTaskLasso
        PassiveAggressiveClassifier PassiveAggressiveRegressor Perceptron PoissonRegressor QuantileRegressor
        RANSACRegressor Ridge RidgeCV RidgeClassifier RidgeClassifierCV SGDClassifier SGDRegressor TheilSenRegressor
        TweedieRegressor KernelRidge LinearDiscriminantAnalysis QuadraticDiscriminantAnalysis
        LinearSVC LinearSVR NuSVC NuSVR OneClassSVM SVC SVR
        BernoulliNB CategoricalNB ComplementNB GaussianNB MultinomialNB MLPClassifier MLPRegressor
        KNeighborsClassifier KNeighborsRegressor NearestCentroid KMeans MiniBatchKMeans GaussianMixture

        DecisionTreeClassifier DecisionTreeRegressor ExtraTreeClassifier ExtraTreeRegressor
        AdaBoostClassifier AdaBoostRegressor BaggingClassifier BaggingRegressor ExtraTreesClassifier
        ExtraTreesRegressor GradientBoostingClassifier GradientBoostingRegressor HistGradientBoostingClassifier
        HistGradientBoostingRegressor IsolationForest RandomForestClassifier RandomForestRegressor
        StackingClassifier StackingRegressor VotingClassifier VotingRegressor

        CalibratedClassifierCV IsotonicRegression _SigmoidCalibration _TemperatureScaling
        FixedThresholdClassifier TunedThresholdClassifierCV ClassifierChain RegressorChain
        MultiOutputClassifier MultiOutputRegressor OneVsOneClassifier OneVsRestClassifier
    """,
}
_LISTED: Final = frozenset((library, name) for library, names in _CLASSES.items() for name in names.split())
_WITH_STEPS: Final = ("sklearn", "imblearn", "category_encoders", "feature_engine")
"""The libraries whose objects may hold other steps."""
_BOOSTING: Final = "GradientBoosting"
"""Classes with this in their name hold only library internals, apart from `init`."""
_CALLABLE_PARAMS: Final = ("kernel", "metric", "weights")
"""Parameters that may be a function of the user, which then gets the whole batch."""


def why_independent(model: Any) -> str:
    """For Predictor.independent."""
    return ROW_WISE if _is_listed(model) and all(map(_is_listed, _steps(model, set()))) else ""


def is_library(model: Any) -> bool:
    """Whether no step is a class or a function of its owner."""
    libraries = {*_CLASSES, *_WITH_STEPS}
    return all(library_of(step) in libraries and not _has_function(step) for step in (model, *_steps(model, set())))


def _is_listed(step: Any) -> bool:
    return (library_of(step), type(step).__name__) in _LISTED and not _has_function(step)


def _has_function(step: Any) -> bool:
    """Whether it passes its batch to a function that may mix rows."""
    if class_of(step) == "sklearn.FunctionTransformer":
        undoes = step.inverse_func is None or (isinstance(step.inverse_func, np.ufunc) and not step.inv_kw_args)
        return not (undoes and (step.func is None or is_element_wise(step)))
    return any(callable(getattr(step, "__dict__", {}).get(key)) for key in _CALLABLE_PARAMS)


def _steps(value: Any, seen: set[int]) -> Iterator[Any]:
    """The estimators and transformers in a value, at any depth."""
    if isinstance(value, str | int | float | type) or id(value) in seen:
        return
    seen.add(id(value))
    if (library_of(value), type(value).__name__) == ("sklearn", "Tree"):  # a tree's nodes: it has `predict` too
        return
    parts: Any = ()
    if isinstance(value, dict):
        parts = value.values()
    elif isinstance(value, list | tuple):
        parts = value
    elif isinstance(value, np.ndarray):
        parts = value.flat if value.dtype.kind == "O" else ()
    else:
        if any(hasattr(type(value), method) for method in ("fit", "predict")):
            yield value
        if _BOOSTING in type(value).__name__:
            parts = [getattr(value, "init", None)]
        elif library_of(value) in _WITH_STEPS:
            parts = getattr(value, "__dict__", {}).values()
    for part in parts:
        yield from _steps(part, seen)
