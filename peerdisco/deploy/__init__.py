"""Puts nodes on machines."""
