"""All that a protocol may import of idunno.

serving   begin here: `Protocol`, the `Gateway` that it gets, requests and predictions
errors    what it raises and catches
data      signatures and rows. A protocol's `core/` imports only this and `errors`: they do no I/O
cluster   for management APIs: what they need besides the Python client
stored    a model's stored files and description. It loads the client
"""
