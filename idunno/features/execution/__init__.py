"""Which estimators of a model are compiled in place, and where its CPU time goes."""
