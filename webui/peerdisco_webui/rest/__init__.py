"""The JSON messages of the REST API. Clients decode them, so they load no web server."""
