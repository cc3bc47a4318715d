# S3 and the object stores that speak its API (docs/guides/object-stores.md).
from idunno.connectors.s3.client.inputs import open_input
from idunno.connectors.s3.client.models import fetch_model
from idunno.connectors.s3.client.outputs import check_target, write_results

__all__ = ["check_target", "fetch_model", "open_input", "write_results"]
