"""Iceberg tables: pyiceberg plans a scan on the client, and converts the batches that tasks read.

A pyiceberg table or scan contains credentials, so neither is kept after `read` has returned.
"""
