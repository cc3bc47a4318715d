# Each architecture that idunno exports, as a tiny model with random weights, beside transformers.
from __future__ import annotations

import io
import shutil
import zipfile
from importlib import import_module
from importlib.util import find_spec

import numpy as np
import onnx
import onnxruntime as ort
import pytest
from PIL import Image

from idunno.base.errors import ModelFailed
from idunno.models.kinds.files import files_in
from idunno.models.kinds.repositories import Choices, Repository
from idunno.plugins.runtimes.export import image_plans, plans
from tests.models.conftest import CLOSE, furthest
from tests.support.python_models import Served, convert

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers")
tokenizers = pytest.importorskip("tokenizers")
if find_spec("torchvision"):
    import_module("idunno.plugins.runtimes.export.images").import_torchvision()

CLASSES = {
    "hidden": transformers.AutoModel,
    "sequence": transformers.AutoModelForSequenceClassification,
    "token": transformers.AutoModelForTokenClassification,
    "span": transformers.AutoModelForQuestionAnswering,
}
SMALL = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 48}
TOKENS = {"vocab_size": 80, "bos_token_id": 0, "pad_token_id": 1, "eos_token_id": 2}
RELATIVE = {"relative_attention": True, "pos_att_type": ["p2c", "c2p"], "position_biased_input": False}
DECODER = {"num_key_value_heads": 1, "head_dim": 16}
TEXT_CONFIGS = {
    "bart": {"decoder_layers": 1, "decoder_attention_heads": 2, "decoder_ffn_dim": 48, "encoder_ffn_dim": 48},
    "deberta": RELATIVE | {"pooler_hidden_size": 32},
    "deberta-v2": RELATIVE | {"pooler_hidden_size": 32, "position_buckets": 16, "conv_kernel_size": 3},
    "gemma3_text": DECODER | {"sliding_window": 16, "use_bidirectional_attention": True},
    "mobilebert": {"embedding_size": 16, "intra_bottleneck_size": 16, "normalization_type": "layer_norm"},
    "modernbert": {"local_attention": 16, "cls_token_id": 0, "sep_token_id": 2, "classifier_pooling": "mean"},
    "qwen2": DECODER,
    "qwen3": DECODER,
}
TEXTS = ["", "a cat", "one </s> two", "Никто не знал", "far too long " * 40, "the quick brown fox jumps over it"]


def randomised(model):
    """Initial weights are so small, or zero, that mistakes would hardly change the outputs."""
    torch.manual_seed(0)
    for name, weights in model.named_parameters():
        if weights.ndim > 1 and "cls_token" not in name:
            weights.data.normal_(0, weights[0].numel() ** -0.5)
    return model.eval()


def text_model(folder, model_type, head, **more):
    vocabulary = ["<s>", "<pad>", "</s>", "<unk>", *"abcdefghijklmnopqrstuvwxyzT ,.:'"]
    backend = tokenizers.Tokenizer(
        tokenizers.models.BPE({token: n for n, token in enumerate(vocabulary)}, [], unk_token="<unk>")
    )
    backend.post_processor = tokenizers.processors.TemplateProcessing(
        "<s> $A </s>", "<s> $A </s> $B:1 </s>:1", [("<s>", 0), ("</s>", 2)]
    )
    names = ["input_ids", "attention_mask", *(["token_type_ids"] if model_type in ("albert", "bert") else [])]
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=backend, pad_token="<pad>", eos_token="</s>", model_input_names=names
    ).save_pretrained(folder)
    settings = SMALL | TOKENS | {"max_position_embeddings": 130, "num_labels": 2 if head == "span" else 3}
    settings |= TEXT_CONFIGS.get(model_type, {})
    config = transformers.AutoConfig.for_model(model_type, **settings | more)
    model = transformers.T5EncoderModel(config) if model_type == "t5" else CLASSES[head].from_config(config)
    randomised(model).save_pretrained(folder)
    return model


def export_text(folder, head, model_folder=""):
    sizes = {file.name: file.size for file in files_in(folder)}
    repository = Repository("tiny", sizes, lambda name: (folder / name).read_bytes())
    selected, conversion = plans.text_export(repository, head, model_folder)
    for name in sizes.keys() - selected:
        (folder / name).unlink()
    convert(conversion, folder)


@pytest.mark.parametrize(
    ("model_type", "head"), sorted((one, head) for head, types in plans.TEXT_TYPES.items() for one in types)
)
def test_a_text_model_gives_in_a_batch_what_pytorch_gives_for_each_text(model_type, head, tmp_path):
    model = text_model(folder := tmp_path / "model", model_type, head)
    export_text(folder, head)
    tokenizer = tokenizers.Tokenizer.from_file(str(folder / "tokenizer.json"))
    tokenizer.enable_truncation(128)
    tokenizer.enable_padding()
    rows, session = tokenizer.encode_batch(TEXTS), ort.InferenceSession(folder / "model.onnx")
    fields = {"input_ids": "ids", "attention_mask": "attention_mask", "token_type_ids": "type_ids"}
    batch = {one.name: np.array([getattr(row, fields[one.name]) for row in rows]) for one in session.get_inputs()}
    for row, output in zip(rows, session.run(None, batch)[0], strict=True):
        outputs = model(input_ids=torch.tensor([row.ids[: sum(row.attention_mask)]]))
        expected = (torch.stack(outputs[:2], -1) if head == "span" else outputs[0])[0].detach()
        assert furthest(output[: len(expected)], expected) < CLOSE


@pytest.mark.parametrize("form", ["pickle", "shards", "bfloat16", "subfolder"])
def test_weights_in_other_forms(form, tmp_path):
    folder = tmp_path / "model"
    inner = folder / "0_Transformer" if form == "subfolder" else folder
    model = text_model(inner, "albert", "hidden")
    if form != "subfolder":
        (inner / "model.safetensors").unlink()
    if form == "pickle":
        torch.save(model.state_dict(), inner / "pytorch_model.bin")
    elif form == "shards":
        model.save_pretrained(inner, max_shard_size="40KB")
    elif form == "bfloat16":
        model.bfloat16().save_pretrained(inner)
    export_text(folder, "hidden", inner.name if form == "subfolder" else "")
    left = {path.name for path in folder.rglob("*") if path.is_file()}
    assert left == {"config.json", "model.onnx", "tokenizer.json", "tokenizer_config.json"}
    assert ort.InferenceSession(folder / "model.onnx").get_outputs()[0].type == "tensor(float)"


def test_weights_above_two_gigabytes_are_in_one_file_beside_the_graph(tmp_path):
    sizes = {"hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 11, "max_position_embeddings": 48}
    text_model(folder := tmp_path / "model", "bert", "hidden", **sizes)
    export_text(folder, "hidden")
    written = {path.name: path.stat().st_size for path in folder.iterdir() if "json" not in path.name}
    shutil.rmtree(tmp_path)
    assert written.keys() == {"model.onnx", "model.onnx.data"}
    assert written["model.onnx.data"] > 2**31


def test_a_pickle_that_would_run_code_is_not_loaded(tmp_path):
    class Touches:
        def __reduce__(self):
            return open, (str(tmp_path / "touched"), "w")

    text_model(folder := tmp_path / "model", "albert", "hidden")
    (folder / "model.safetensors").unlink()
    torch.save({"weight": Touches()}, folder / "pytorch_model.bin")
    with pytest.raises(ModelFailed, match="more than weights"):
        export_text(folder, "hidden")
    assert not (tmp_path / "touched").exists()


def test_a_head_without_weights_is_refused(tmp_path):
    text_model(folder := tmp_path / "model", "albert", "hidden")
    with pytest.raises(ModelFailed, match=r"lack .*classifier\.bias.*random"):
        export_text(folder, "sequence")


@pytest.mark.parametrize(
    ("mistake", "told"),
    [
        (lambda model, **inputs: model(**inputs | {"attention_mask": None})[0], "differs from PyTorch"),
        (lambda model, **inputs: model(**inputs)[0].reshape(2, 12, 32), "fails on inputs of shape"),
    ],
)
def test_a_graph_that_is_right_only_as_it_was_traced_is_refused(mistake, told, tmp_path, monkeypatch):
    monkeypatch.setattr("idunno.plugins.runtimes.export.text._first_output", mistake)
    text_model(folder := tmp_path / "model", "albert", "hidden")
    with pytest.raises(ModelFailed, match=told):
        export_text(folder, "hidden")


VIT = SMALL | {"image_size": 64, "patch_size": 16}
STAGES = {"hidden_sizes": [8, 16, 24, 32], "depths": [1, 1, 1, 1]}
SWIN = {"image_size": 64, "embed_dim": 8, "depths": [2, 2], "num_heads": [1, 2], "window_size": 4}
IMAGE_CONFIGS = {
    "beit": ("Beit", VIT | {"use_relative_position_bias": True}),
    "bit": ("Bit", STAGES | {"num_groups": 2, "embedding_size": 8, "hidden_sizes": [32, 32, 64, 64]}),
    "convnext": ("ConvNext", STAGES),
    "convnextv2": ("ConvNext", STAGES),
    "deit": ("DeiT", VIT),
    "dinov2": ("Bit", VIT | {"image_size": 96}),
    "dinov2_with_registers": ("Bit", VIT | {"image_size": 96}),
    "efficientnet": ("EfficientNet", {"width_coefficient": 0.1, "depth_coefficient": 0.2, "hidden_dim": 128}),
    "levit": ("Levit", {"image_size": 64, "hidden_sizes": [32, 48, 64], "depths": [1, 1, 1]}),
    "mobilenet_v1": ("MobileNetV1", {"depth_multiplier": 0.25}),
    "mobilenet_v2": ("MobileNetV2", {"depth_multiplier": 0.25}),
    "mobilevit": ("MobileViT", {"hidden_sizes": [16, 16, 16], "neck_hidden_sizes": [8, 8, 8, 8, 8, 8, 16]}),
    "poolformer": ("PoolFormer", STAGES),
    "regnet": ("ConvNext", STAGES | {"groups_width": 4}),
    "resnet": ("ConvNext", STAGES),
    "segformer": ("Segformer", STAGES | {"num_attention_heads": [1, 1, 1, 1]}),
    "swin": ("ViT", SWIN),
    "swinv2": ("ViT", SWIN),
    "vit": ("ViT", VIT),
    "vit_msn": ("ViT", VIT),
}


def calibrated(model, steps):
    """Without fitting batch statistics, a deep model's outputs do not depend on the image."""
    for layer in model.modules():
        if isinstance(layer, torch.nn.modules.batchnorm._BatchNorm):
            layer.reset_parameters()
            layer.train().momentum = 1.0
    model(torch.stack([steps(image) for image in images(8)]))
    return model.eval()


def images(count):
    rng = np.random.default_rng(count)
    sizes = [(90 + 50 * n, 200 - n) for n in range(count)]
    return [Image.fromarray(rng.integers(0, 256, (6, 7, 3), np.uint8)).resize(size) for size in sizes]


def image_model(folder, model_type, task=image_plans.IMAGE_TASK, **more):
    name, settings = IMAGE_CONFIGS[model_type]
    processor_class = getattr(transformers, f"{name}ImageProcessorPil")
    square = {"height": 64, "width": 64}
    size = {"shortest_edge": 64} if processor_class.size.get("shortest_edge") else square
    processor = processor_class(size=size, **({"crop_size": square} if hasattr(processor_class, "crop_size") else {}))
    processor.save_pretrained(folder)
    config = transformers.AutoConfig.for_model(model_type, id2label=dict(enumerate("abcdefg")), **settings, **more)
    config.architectures = []
    head = "ForImageClassification" if task == image_plans.IMAGE_TASK else ""
    model = randomised(getattr(transformers, f"AutoModel{head}").from_config(config))
    calibrated(model, lambda image: processor(image, return_tensors="pt")["pixel_values"][0])
    model.save_pretrained(folder)
    return transformers.pipeline(task, model, image_processor=processor)


def outputs_of(served):
    with zipfile.ZipFile(archive := io.BytesIO(), "w") as members:
        for number, image in enumerate(images(3)):
            with members.open(f"{number}.png", "w") as member:
                image.save(member, "PNG")
    return zip(served(archive.getvalue(), "zip"), images(3), strict=True)


def assert_as_pipeline(served, pipeline, **options):
    for ours, image in outputs_of(served):
        theirs = pipeline(image, **options)
        assert [one["label"] for one in ours] == [one["label"] for one in theirs]
        assert furthest([one["score"] for one in ours], [one["score"] for one in theirs]) < CLOSE


@pytest.mark.parametrize("model_type", sorted(image_plans.IMAGE_TYPES))
def test_an_image_classifier_gives_what_the_pipeline_gives(model_type, tmp_path):
    pipeline = image_model(tmp_path / "given", model_type)
    served = Served(tmp_path / "given", tmp_path)
    assert (served.signature.task, served.signature.batched) == ("image-classification", True)
    assert_as_pipeline(served, pipeline)


def test_what_depends_on_no_pixel_is_not_computed_in_each_run(tmp_path):
    image_model(tmp_path / "given", "dinov2")  # it resizes its table of positions
    Served(tmp_path / "given", tmp_path)
    options = ort.SessionOptions()
    options.optimized_model_filepath = str(tmp_path / "loaded.onnx")
    ort.InferenceSession(tmp_path / "model/model.onnx", options)
    assert "Resize" not in {node.op_type for node in onnx.load(tmp_path / "loaded.onnx").graph.node}


TIMM_MODELS = (
    "convnext_atto deit_tiny_patch16_224 densenet121 efficientnet_b0 mobilenetv3_small_050 regnety_002 resnet10t "
    "resnext26ts swin_tiny_patch4_window7_224 tf_efficientnet_lite0 vit_tiny_patch16_224 wide_resnet50_2"
)


@pytest.mark.parametrize(("family", "name"), list(zip(image_plans.TIMM_FAMILIES, TIMM_MODELS.split(), strict=True)))
def test_a_classifier_of_timm_gives_what_timm_gives(family, name, tmp_path):
    assert name.startswith(family)
    timm = pytest.importorskip("timm")
    model = randomised(timm.create_model(name, num_classes=7))
    steps = timm.data.create_transform(**timm.data.resolve_data_config(model=model))
    calibrated(model, steps)
    labels = {"label_names": list("abcdefg")}
    timm.models._hub.save_for_hf(model, tmp_path / "given", model_config=labels, safe_serialization=True)

    def pipeline(image):
        scores, numbers = model.eval()(steps(image)[None])[0].softmax(0).topk(5)
        return [{"label": "abcdefg"[n], "score": score.item()} for n, score in zip(numbers, scores, strict=True)]

    assert_as_pipeline(Served(tmp_path / "given", tmp_path), pipeline)


def test_independent_labels_and_the_users_own_settings(tmp_path):
    pipeline = image_model(tmp_path / "given", "vit", problem_type="multi_label_classification")
    (tmp_path / "given/model.toml").write_text("top_k = 2\n[image]\nchannels = 'RGB'")
    assert_as_pipeline(Served(tmp_path / "given", tmp_path), pipeline, top_k=2)


def test_a_preprocessing_that_gives_other_pixels_is_refused(tmp_path, monkeypatch):
    image_model(tmp_path / "given", "vit")
    monkeypatch.setattr(transformers.ViTImageProcessorPil, "rescale", lambda self, image, *_, **__: image / 256)
    with pytest.raises(ModelFailed, match="cannot preprocess images as its ViTImageProcessor"):
        Served(tmp_path / "given", tmp_path)


@pytest.mark.parametrize("model_type", sorted(set(image_plans.EMBEDDING_TYPES) - set(plans.TWO_SIDED)))
def test_image_embeddings_equal_the_pipelines(model_type, tmp_path):
    pipeline = image_model(tmp_path / "given", model_type, image_plans.EMBEDDING_TASK)
    has_pooler = model_type not in ("poolformer", "segformer", "vit_msn")
    served = Served(tmp_path / "given", tmp_path, choices=Choices(options={} if has_pooler else {"pooling": "mean"}))
    assert (served.signature.task, served.signature.batched) == ("image-feature-extraction", True)
    for ours, image in outputs_of(served):
        theirs = np.array(pipeline(image, pool=has_pooler)[0])
        theirs = theirs.ravel() if has_pooler else theirs.mean((1, 2) if theirs.ndim == 3 else 0)
        assert furthest(ours, theirs) < CLOSE * max(1, abs(theirs).max())
        assert served.signature.outputs[0].shape == (None, len(ours))


def test_image_embeddings_never_come_from_an_untrained_pooler(tmp_path):
    pipeline = image_model(tmp_path / "given", "vit")
    with pytest.raises(ModelFailed, match="add `--option pooling=cls` or"):
        Served(tmp_path / "given", tmp_path / "first", choices=Choices("embeddings"))
    choices = Choices("embeddings", options={"pooling": "cls", "normalize": "true"})
    for ours, image in outputs_of(Served(tmp_path / "given", tmp_path, choices=choices)):
        theirs = pipeline.model.vit(**pipeline.image_processor(image, return_tensors="pt"))[0][0, 0].detach()
        assert furthest(ours, theirs / theirs.norm()) < CLOSE


@pytest.mark.parametrize(("name", "classes"), [("vit_tiny_patch16_224", 0), ("mobilenetv3_small_050", 7)])
def test_image_embeddings_of_timm(name, classes, tmp_path):
    timm = pytest.importorskip("timm")
    model = randomised(timm.create_model(name, num_classes=classes))
    steps = timm.data.create_transform(**timm.data.resolve_data_config(model=model))
    timm.models._hub.save_for_hf(calibrated(model, steps), tmp_path / "given", safe_serialization=True)
    model.reset_classifier(0)
    for ours, image in outputs_of(
        Served(tmp_path / "given", tmp_path, choices=Choices("embeddings" if classes else ""))
    ):
        assert furthest(ours, model(steps(image)[None])[0].detach()) < CLOSE


@pytest.mark.parametrize("eos_token_id", [2, 513], ids=["as OpenAI's configs", "current"])
def test_both_sides_of_clip(eos_token_id, tmp_path):
    letters = sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet())
    vocabulary = [*letters, *(f"{letter}</w>" for letter in letters), "<|startoftext|>", "<|endoftext|>"]
    tokenizer = transformers.CLIPTokenizer({token: n for n, token in enumerate(vocabulary)}, [], model_max_length=77)
    processor = transformers.CLIPProcessor(transformers.CLIPImageProcessorPil(size=64, crop_size=64), tokenizer)
    text = SMALL | {"vocab_size": 514, "bos_token_id": 512, "eos_token_id": eos_token_id}
    model = transformers.CLIPModel(transformers.CLIPConfig(text_config=text, vision_config=VIT, projection_dim=24))
    for part in (randomised(model).requires_grad_(False), processor):
        part.save_pretrained(tmp_path / "given")
    texts, unit = [*TEXTS, "It's <|endoftext|> 42"], {"normalize": "true"}
    theirs = model(**processor(text=texts, images=images(3), padding=True, truncation=True, return_tensors="pt"))
    of_images = Served(tmp_path / "given", tmp_path / "images", choices=Choices(options=unit))
    of_texts = Served(tmp_path / "given", tmp_path / "texts", choices=Choices("feature-extraction", options=unit))
    assert furthest([ours for ours, _ in outputs_of(of_images)], theirs.image_embeds) < CLOSE
    assert furthest(of_texts(texts), theirs.text_embeds) < CLOSE
    assert "truncated to the limit of 77 tokens" in of_texts.note
