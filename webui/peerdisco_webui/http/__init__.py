"""The HTTP layer that the REST API and the web UI share.

It handles connections, access checks, request bodies and conditional requests.
"""
