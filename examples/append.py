"""Append a batch of orders to a table exactly once, even if the program's node fails.

Test that promise with `peerdisco simulate program examples/append.py`.
"""

import peerdisco

if __name__ == "__main__":
    orders = peerdisco.from_items({"order": [1, 2, 3], "amount": [40, 2, 20]})
    orders.write("tag://example:orders", mode="append")
