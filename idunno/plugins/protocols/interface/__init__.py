"""All that a protocol may import of idunno.

serving   begin here: `Protocol`, the `Gateway` that it gets, requests and predictions
data      errors, signatures and rows. It does no I/O, so a protocol's `core/` imports only this
cluster   for management APIs: what they need besides the Python client
http2     for a protocol with connections of its own. It loads h2
"""
