"""The optimizer. `optimizer.py` applies the rules in order, and `estimates.py` guides them."""
