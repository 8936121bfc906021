"""Simulates whole clusters of the real daemon in virtual time, under seeded faults."""
