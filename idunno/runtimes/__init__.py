# The `load` of each built-in kind of model (models/kinds).
#
# Rule 1: a loader is imported only in a model's process, in its sandbox and with its packages.
# Rule 2: a loader uses what a plug-in may use (models/kinds/interface.py), and nothing of the
#         worker.
