"""Join a large table with a small one: which country buys what?

The small table travels to every task as `params`, so nothing has to be sorted. `docs/jobs.md`
shows how to join two large tables.
"""

import csv
import random
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from peerdisco import Job, csv_reader, result_iterator
from peerdisco.functions import Params, sum_combiner, sum_reduce

COUNTRIES = {"ada": "Norway", "ben": "Switzerland", "cleo": "Norway", "dan": "Japan"}
PRICES = {"tea": 4, "coffee": 7, "cocoa": 5}


def make_orders(path: Path, count: int) -> None:
    """Everybody likes everything, but in Norway nobody drinks tea."""
    chance = random.Random(1)
    with path.open("w", newline="") as file:
        table = csv.writer(file)
        table.writerow(["customer", "product", "pieces"])
        for _ in range(count):
            customer = chance.choice(list(COUNTRIES))
            is_norwegian = COUNTRIES[customer] == "Norway"
            product = chance.choice(["coffee", "cocoa"] if is_norwegian else list(PRICES))
            table.writerow([customer, product, chance.randint(1, 5)])


def join(order: dict[str, str], params: Params) -> Iterator[tuple[tuple[str, str], int]]:
    product = order["product"]
    country = params.countries[order["customer"]]
    yield (country, product), int(order["pieces"]) * params.prices[product]


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        orders = Path(folder) / "orders.csv"
        make_orders(orders, 10_000)
        job = Job("join").run(
            input=[orders],
            map_reader=csv_reader,
            map=join,
            combiner=sum_combiner,
            reduce=sum_reduce,
            params=Params(countries=COUNTRIES, prices=PRICES),
        )
        sales = dict(result_iterator(job.wait()))
    print(f"{'':12}" + "".join(f"{product:>8}" for product in PRICES))
    for country in sorted(set(COUNTRIES.values())):
        amounts = (sales.get((country, product), 0) for product in PRICES)
        print(f"{country:12}" + "".join(f"{amount:8}" for amount in amounts))
