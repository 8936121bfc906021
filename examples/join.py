"""Join a large table with a small one: which country buys what?

The small tables are sent to every task, so the large one is never shuffled.
"""

import csv
import random
from pathlib import Path
from tempfile import TemporaryDirectory

from peerdisco import from_items, read

COUNTRIES = {"ada": "Norway", "ben": "Switzerland", "cleo": "Norway", "dan": "Japan"}
PRICES = {"tea": 4, "coffee": 7, "cocoa": 5}


def make_orders(path: Path, count: int) -> None:
    """Write a CSV file of random orders, in which the Norwegian customers never buy tea."""
    rng = random.Random(1)
    with path.open("w", newline="") as file:
        table = csv.writer(file)
        table.writerow(["customer", "product", "pieces"])
        for _ in range(count):
            customer = rng.choice(list(COUNTRIES))
            is_norwegian = COUNTRIES[customer] == "Norway"
            product = rng.choice(["coffee", "cocoa"] if is_norwegian else list(PRICES))
            table.writerow([customer, product, rng.randint(1, 5)])


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        orders = Path(folder) / "orders.csv"
        make_orders(orders, 10_000)
        customers = from_items(
            {"customer": name, "country": country} for name, country in COUNTRIES.items()
        )
        prices = from_items({"product": name, "price": price} for name, price in PRICES.items())
        bought = read(orders).join(customers, on="customer").join(prices, on="product")
        totals = bought.group_by("country", "product").agg(total="sum(pieces * price)")
        sales = {(row["country"], row["product"]): row["total"] for row in totals.collect()}
    print(f"{'':12}" + "".join(f"{product:>8}" for product in PRICES))
    for country in sorted(set(COUNTRIES.values())):
        amounts = (sales.get((country, product), 0) for product in PRICES)
        print(f"{country:12}" + "".join(f"{amount:8}" for amount in amounts))
