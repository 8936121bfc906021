"""Installs, upgrades and removes nodes on other machines. Start reading at `rollout.py`."""
