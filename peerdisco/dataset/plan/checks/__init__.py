"""Checks that refuse a query which would return wrong rows, and hints for errors in queries."""
