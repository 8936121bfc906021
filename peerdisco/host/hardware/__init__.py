"""Detects and measures this machine's cores, memory, GPUs, platform and network address."""
