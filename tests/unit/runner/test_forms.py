# A plug-in may name the form of images by either word.
import io

import pytest
from PIL import Image

from idunno.inputs.common.rows import Chunk, EncodedImage
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.signature import rules_of
from idunno.runner.predictor.model import PredictorModel


@pytest.mark.parametrize("form", ["images", "pictures"])
def test_both_names_get_decoded_images_and_the_stored_input(tmp_path, form):
    predictor = Predictor(lambda batch: [image.width for image in batch], form)
    model = PredictorModel("plug-in", predictor, Setup(tmp_path, tmp_path))
    (spec,) = model.signature.inputs
    assert (spec.name, spec.type, spec.meaning) == ("picture", "bytes", "picture")
    file = io.BytesIO()
    Image.new("RGB", (5, 3)).save(file, "PNG")
    (row,) = model.predict(Chunk([0], [EncodedImage(file.getvalue())]), rules_of(model.signature))
    assert row.output == 5
