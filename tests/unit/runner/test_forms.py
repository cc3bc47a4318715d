# A plug-in may name the form of images by either word.
import io

from PIL import Image

from idunno.inputs.common.rows import EncodedImage
from idunno.models.kinds.interface import Predictor, Setup
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.signatures.inferred import infer_signature
from tests.support.samples.onnx_graphs import answers


def test_the_form_images_gets_decoded_images_and_the_stored_input(tmp_path):
    predictor = Predictor(lambda batch: [image.width for image in batch], "images")
    adapter = PredictorModel(predictor, tmp_path)
    model = BatchedModel(adapter, infer_signature("plug-in", adapter, Setup(tmp_path, tmp_path)))
    (spec,) = model.signature.inputs
    assert (spec.name, spec.type, spec.meaning) == ("picture", "bytes", "picture")
    file = io.BytesIO()
    Image.new("RGB", (5, 3)).save(file, "PNG")
    assert answers(model, [EncodedImage(file.getvalue())]) == [5]
