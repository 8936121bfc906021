"""The OpenAPI description of the REST API. Start reading in `document.py`."""
