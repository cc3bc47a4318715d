# Runs the ONNX guide, and compares the predictions with those of the original frameworks.
#
# Run by `scripts/test --models`: torch is too large for every environment.
from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from tests.cluster.harness import Cluster
from tests.models.reader import answers, blocks, follow
from tests.models.samples import from_hub, iris, passengers, photos

torch = pytest.importorskip("torch")
pandas = pytest.importorskip("pandas")
datasets = pytest.importorskip("sklearn.datasets")
pytest.importorskip("onnxscript")

PAGE = "integrations/frameworks.md"
pytestmark = pytest.mark.usefixtures("folder")


def test_scikit_learn(compare) -> None:
    passengers().to_csv("passengers.csv", index=False)
    said = follow(PAGE, "Export scikit-learn")
    model, columns, found = said["model"], said["columns"], answers()
    assert [answer["output_label"] for answer in found] == model.predict(columns).tolist()
    ours = [[answer["output_probability"][label] for label in model.classes_] for answer in found]
    compare("scikit-learn", ours, model.predict_proba(columns))


def test_xgboost(compare) -> None:
    pytest.importorskip("xgboost")
    iris().to_csv("iris.csv", index=False)
    said = follow(PAGE, "Export a booster")
    expected = said["model"].predict_proba(said["columns"].to_numpy())
    best = [answer["probabilities"][0] for answer in answers()]
    assert [one["label"] for one in best] == said["species"].categories[expected.argmax(1)].tolist()
    compare("XGBoost", [one["score"] for one in best], expected.max(1))


def test_lightgbm(cluster: Cluster, compare) -> None:
    lightgbm = pytest.importorskip("lightgbm")
    tools = pytest.importorskip("onnxmltools")
    types = pytest.importorskip("onnxmltools.convert.common.data_types")
    wine = datasets.load_wine(as_frame=True)
    wine.data.to_csv("wine.csv")  # with the column of numbers that pandas adds
    model = lightgbm.LGBMClassifier(n_estimators=30, verbose=-1).fit(wine.data, wine.target)
    onnx = tools.convert_lightgbm(model, initial_types=[("x", types.FloatTensorType([None, 13]))], zipmap=False)
    Path("wine.onnx").write_bytes(onnx.SerializeToString())
    cluster.command("deploy", "wine", "wine.onnx")
    cluster.command("infer", "wine", "wine.csv", "--output", "predictions.jsonl")
    found = answers()
    assert [answer["label"] for answer in found] == model.predict(wine.data).tolist()
    compare("LightGBM", [answer["probabilities"] for answer in found], model.predict_proba(wine.data))


def test_pytorch(compare) -> None:
    from_hub("timm/resnet18.a1_in1k", "*.safetensors")
    timm = pytest.importorskip("timm")
    images = photos("holiday")
    model = follow(PAGE, "Export PyTorch")["model"]
    prepare = timm.data.create_transform(**timm.data.resolve_model_data_config(model), is_training=False)
    with torch.inference_mode():
        expected = model(torch.stack([prepare(image) for image in images])).numpy()
    found = answers()
    assert np.argmax(found, axis=1).tolist() == expected.argmax(1).tolist()
    compare("ResNet-18 of timm", found, expected)


def test_hugging_face_images(compare) -> None:
    name = "microsoft/resnet-50"
    from_hub(name, "*.safetensors")
    transformers = pytest.importorskip("transformers")
    images = photos("holiday")
    model = follow(PAGE, "Export an image model")["model"]
    prepare = transformers.AutoImageProcessor.from_pretrained(name, backend="pil")
    with torch.inference_mode():
        values, places = model(**prepare(images, return_tensors="pt")).logits.topk(3)
    found = answers()
    labels = [[model.config.id2label[place] for place in row] for row in places.tolist()]
    assert [[one["label"] for one in answer] for answer in found] == labels
    compare("ResNet-50 of Hugging Face", [[one["score"] for one in answer] for answer in found], values)


TEXTS = [
    "Great film, I loved it",
    "Much too long, and dull",
    "It was fine.",
    "",
    "The plot is thin, yet the actors carry it through two hours that never drag",
    "Grüße aus Köln: 10/10 😀",
    "Not bad at all",
    "I want my money back!",
]


def test_hugging_face_text(compare) -> None:
    from_hub("distilbert/distilbert-base-uncased-finetuned-sst-2-english", "*.safetensors")
    said = follow(PAGE, "Export a text model")
    model, tokenizer = said["model"], said["tokenizer"]
    found = [row["output"] for row in said["cluster"].infer("mood", tokenizer(TEXTS)).results()]
    with torch.inference_mode():
        expected = [model(**tokenizer(text, return_tensors="pt")).logits[0].numpy() for text in TEXTS]
    assert np.argmax(found, axis=1).tolist() == np.argmax(expected, axis=1).tolist()
    compare("DistilBERT", found, expected)
    said["cluster"].close()


def test_hugging_face_embeddings(compare) -> None:
    original = "sentence-transformers/all-MiniLM-L6-v2"
    from_hub(original, "model.safetensors")
    from_hub("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx")
    transformers = pytest.importorskip("transformers")
    said = follow(PAGE, "Use a repository's graph")
    cat, kitten, shares = said["vectors"]
    assert cat @ kitten > cat @ shares
    tokenizer, model = said["tokenizer"], transformers.AutoModel.from_pretrained(original).eval()
    found = [row["output"] for row in said["cluster"].infer("minilm", tokenizer(TEXTS)).results()]
    with torch.inference_mode():
        expected = [model(**tokenizer(text, return_tensors="pt")).last_hidden_state[0].numpy() for text in TEXTS]
    compare("MiniLM", found, expected)
    said["cluster"].close()


def test_each_section_of_the_page_is_followed() -> None:
    followed = re.findall(r'follow\(PAGE, "(.*?)"', Path(__file__).read_text("utf-8"))
    assert {code for section in followed for code in blocks(PAGE, section)} == set(blocks(PAGE, "ONNX"))
