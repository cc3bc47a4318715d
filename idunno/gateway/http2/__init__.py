"""HTTP/2, for the pages of apps and for gRPC."""
