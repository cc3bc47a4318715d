"""`idunno exec`: a command in an app's container (decision 116)."""
