"""For `find`. It runs outside any sandbox, so it only reads files."""

from idunno.base.ids import check_file_name, check_label
from idunno.models.kinds.contents import (
    PICKLES,
    begins_as_pickle,
    head,
    is_misnamed,
    is_pickle,
    pieces,
    readable,
    true_suffix,
)
from idunno.models.kinds.files import (
    FILES_MAX,
    REQUIREMENTS,
    files_in,
    found_file,
    made_file,
    model_file,
    only_file,
    toml_files,
)
from idunno.models.kinds.folders import ENTRY, whole
from idunno.models.kinds.releases import Release, mismatches, numbers_of
from idunno.models.kinds.unknown import BY_CODE, needs_own_server
from idunno.models.requirements.lines import lines_in, lines_of, merged, name_of, pinned, without_gpu

__all__ = [  # noqa: RUF022
    # What a file holds.
    "PICKLES", "begins_as_pickle", "head", "is_misnamed", "is_pickle", "pieces", "readable", "true_suffix",
    # Which files go with a model, and valid names.
    "check_file_name", "check_label", "FILES_MAX", "REQUIREMENTS", "files_in", "found_file", "made_file", "model_file",
    "only_file", "toml_files", "ENTRY", "whole",
    # Packages, and the releases that have saved a file.
    "Release", "mismatches", "numbers_of", "lines_in", "lines_of", "merged", "name_of", "pinned", "without_gpu",
    # For refusals.
    "BY_CODE", "needs_own_server",
]  # fmt: skip
