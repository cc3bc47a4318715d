"""For `find`. It runs outside any sandbox, so it only reads files."""

# What a file holds.
from idunno.models.kinds.contents import head, is_misnamed, pieces, readable, true_suffix
from idunno.models.kinds.contents import PICKLES, begins_as_pickle, is_pickle

# Which files go with a model, and valid names.
from idunno.models.kinds.files import ENTRY, FILES_MAX, REQUIREMENTS, files_in, only_file, toml_files, whole
from idunno.models.kinds.files import found_file, made_file, model_file
from idunno.base.ids import check_file_name, check_label

# Packages, and the releases that have saved a file.
from idunno.models.requirements.lines import as_constraint, lines_in, lines_of, merged, name_of, pinned
from idunno.models.kinds.releases import Release, mismatches, numbers_of

# For refusals.
from idunno.models.kinds.unknown import BY_CODE, needs_own_server
