"""What clients share with the REST API: messages, errors and URLs. Loads no web server."""
