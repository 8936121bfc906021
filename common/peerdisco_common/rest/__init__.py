"""The messages, errors and URLs that the REST API shares with its clients.

Importing this package does not load a web server.
"""
