# The plug-ins that ship with idunno, in three families: runtimes, protocols and connectors.
#
# Rule 1: a plug-in imports only its own family, whose `interface` is its one way into the core.
# Rule 2: the core imports only a family's `registry`, which loads a plug-in when it is needed.
