# The core's own model kinds (python, web and upstream), and the C kernel for trees. The other
# kinds are in plugins/runtimes/. find.py runs in the client, load.py in the model process.
#
# Rule 1: a loader is imported only in a model process, in its sandbox and with its packages.
# Rule 2: a loader uses nothing of the worker.
