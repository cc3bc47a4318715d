"""Makes example:iris and example:diabetes again, from the data sets that scikit-learn has.

pip install 'idunno[examples]' && python examples/manuals/train.py
"""

from pathlib import Path

from skl2onnx import to_onnx
from sklearn.datasets import load_diabetes, load_iris
from sklearn.linear_model import Ridge
from sklearn.tree import DecisionTreeClassifier

FOLDER = Path(__file__).parents[2] / "idunno" / "models" / "examples"
IRIS = "The species of an iris (0 setosa, 1 versicolor, 2 virginica) by length and width of sepal and petal, in cm"


def save(name, model, data, description=""):
    rows = data.data.astype("float32")
    onnx = to_onnx(model.fit(rows, data.target), rows[:1], name=name, target_opset=17)
    onnx.doc_string = description
    (FOLDER / f"{name}.onnx").write_bytes(onnx.SerializeToString())


# Two first splits are equally good. This seed picks the one that matches the outputs in MLBuffet's
# manual.
save("iris", DecisionTreeClassifier(random_state=0), load_iris(), IRIS)
save("diabetes", Ridge(alpha=0.1), load_diabetes())
