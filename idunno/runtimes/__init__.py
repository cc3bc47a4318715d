# The built-in model kinds: find.py runs in the client, load.py in the model process.
#
# Rule 1: a loader is imported only in a model process, in its sandbox and with its packages.
# Rule 2: a loader uses what a plug-in may use (models/kinds/interface.py), and nothing of the
#         worker.
