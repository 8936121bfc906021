"""Generates a shop's tables in three forms, and saves the queries beside them."""

from pathlib import Path

import duckdb

SALES = 30_000_000
CUSTOMERS = 10_000_000
"""Even the keys of the customers alone are too large for a broadcast."""

_EVEN = "hash(i, 'customer') % {keys}"
_RANK = "floor(pow({keys}, hash(i, 'customer') / 2 ^ 64))::BIGINT"
FORMS = {
    "even": _EVEN,
    "zipf": f"{_RANK} * 2654435761 % {{keys}}",
    "hot": f"if(hash(i, 'half') % 2 = 0, 7, {_EVEN})",
}
"""The SQL for a sale's customer. A sale's `referrer` is the same, with null for the customer 7."""

_SUMS = "select count(*), sum(amount), sum(score) from"
JOINS = {
    "inner": f"{_SUMS} sales join customers on customer = id",
    "left": f"{_SUMS} customers left join sales on id = customer",
    "right_null": f"{_SUMS} customers right join sales on id = referrer",
    "full": f"{_SUMS} sales full join customers on customer = id",
    "semi": "select count(*), sum(score) from customers semi join sales on id = customer",
    "anti_null": "select count(*), sum(amount) from sales anti join customers on referrer = id",
    "join_group": "select customer, sum(amount * score) from sales join customers on customer = id "
    "group by customer order by 2 desc, 1 limit 10",
}
DIVISIBLE = JOINS | {
    "distinct": "select count(distinct customer), count(distinct country), sum(amount) from sales",
    "distinct_group": "select customer, count(distinct product) from sales group by customer "
    "order by 2 desc, 1 limit 10",
    "sort": "select customer, amount from sales order by customer, amount",
}
"""The queries in which a frequent key should not take much longer than even keys."""
QUERIES = DIVISIBLE | {
    "median": "select count(*), sum(middle) from "
    "(select median(amount) as middle from sales group by customer)",
    "window": "select sum(place) from "
    "(select rank() over (partition by customer order by amount) as place from sales)",
}


def make(folder: Path, size: float) -> None:
    """Write a folder for each form, with the default numbers of rows multiplied by `size`."""
    customers = round(CUSTOMERS * size)
    with duckdb.connect() as database:
        for form, key in FORMS.items():
            (folder / form).mkdir(parents=True)
            tables = {
                "customers": f"i as id, (hash(i) % 100)::int as score from range({customers})",
                # A tenth of the keys have no customer.
                "sales": f"({key.format(keys=customers * 11 // 10)})::bigint as customer, "
                "nullif(customer, 7) as referrer, (hash(i, 'product') % 100000)::int as product, "
                "'country ' || i % 5 as country, (hash(i, 'amount') % 10000)::int as amount "
                f"from range({round(SALES * size)})",
            }
            for name, text in tables.items():
                rows = database.sql(f"select {text} numbers(i)")
                rows.write_parquet(str(folder / form / f"{name}.parquet"))
            for name, text in QUERIES.items():
                (folder / form / f"{name}.sql").write_text(text)
