"""The setup: twelve orders on the first two days of March 2026."""

import io

import peerdisco

lines = [f"{n},{'ab'[n % 2]},{n}.1,2026-03-0{1 + n // 6} 0{n % 6}:30:00\n" for n in range(12)]
text = "id,shop,amount,created\n" + "".join(lines)
peerdisco.DDFS().push("orders", [(io.BytesIO(text.encode()), "orders.csv")])
