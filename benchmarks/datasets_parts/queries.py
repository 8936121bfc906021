"""The 22 TPC-H queries, written with the Dataset API. `tpch_sql.py` has them in SQL."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from peerdisco import Dataset, read, sql

NET = "l_extendedprice * (1 - l_discount)"
type Answer = list[tuple[Any, ...]]


class Database:
    """Exposes the Parquet tables in a shared folder as dataset attributes, and runs queries.

    Attributes:
        small: The value of `broadcast=` for joins whose right side is small at scale 5. It is None
            if hints are turned off.
    """

    def __init__(self, folder: Path, *, hints: bool = True, **options: Any) -> None:
        self._folder = folder.resolve()
        self.small = hints or None
        self.options = options

    def __getattr__(self, table: str) -> Dataset:
        return read((self._folder / f"{table}.parquet").as_uri(), peer=self.options.get("peer"))

    def take(self, rows: Dataset, count: int = 1000) -> Answer:
        """Return the first `count` rows as tuples.

        The default `count` is large enough to return all rows of a short result.
        """
        return [tuple(row.values()) for row in rows.take(count, **self.options)]

    def collect(self, rows: Dataset) -> Answer:
        return list(rows.collect(**self.options).rows())

    def total(self, rows: Dataset, aggregate: str) -> Answer:
        return self.take(rows.group_by().agg(total=aggregate), 1)


def _between(column: str, first: str, last: str) -> str:
    return f"{column} between date '{first}' and date '{last}'"


def _nations_in(db: Database, region: str) -> Dataset:
    regions = db.region.filter(sql("r_name = $name", name=region))
    return db.nation.join(regions, {"n_regionkey": "r_regionkey"}, broadcast=db.small)


def _suppliers_in(db: Database, nations: Dataset) -> Dataset:
    return db.supplier.join(nations, {"s_nationkey": "n_nationkey"}, broadcast=db.small)


def _customers_in(db: Database, nations: Dataset) -> Dataset:
    return db.customer.join(nations, {"c_nationkey": "n_nationkey"}, broadcast=db.small)


def q1(db: Database) -> Answer:
    """Run TPC-H query 1, which sums the shipped line items by return flag and status."""
    items = db.lineitem.filter("l_shipdate <= date '1998-09-02'")
    sums = items.group_by("l_returnflag", "l_linestatus").agg(
        quantity="sum(l_quantity)",
        price="sum(l_extendedprice)",
        net=f"sum({NET})",
        charge=f"sum({NET} * (1 + l_tax))",
        mean_quantity="avg(l_quantity)",
        mean_price="avg(l_extendedprice)",
        mean_discount="avg(l_discount)",
        n="count(*)",
    )
    return db.take(sums.sort("l_returnflag", "l_linestatus"))


def q2(db: Database) -> Answer:
    """Run TPC-H query 2, which finds the cheapest suppliers of certain parts in a region."""
    parts = db.part.filter("p_size = 15 and p_type like '%BRASS'")
    suppliers = _suppliers_in(db, _nations_in(db, "EUROPE"))
    offers = db.partsupp.join(parts, {"ps_partkey": "p_partkey"}, broadcast=db.small)
    offers = offers.join(suppliers, {"ps_suppkey": "s_suppkey"}, broadcast=db.small)
    lowest = offers.group_by("p_partkey").agg(lowest="min(ps_supplycost)")
    best = offers.join(lowest, "p_partkey").filter("ps_supplycost = lowest")
    best = best.select(
        "s_acctbal", "s_name", "n_name", "p_partkey", "p_mfgr", "s_address", "s_phone", "s_comment"
    )
    return db.take(best.sort("s_acctbal desc", "n_name", "s_name", "p_partkey"), 100)


def q3(db: Database) -> Answer:
    """Run TPC-H query 3, which finds the most valuable orders that have not been shipped."""
    customers = db.customer.filter("c_mktsegment = 'BUILDING'")
    orders = db.orders.filter("o_orderdate < date '1995-03-15'")
    orders = orders.join(customers, {"o_custkey": "c_custkey"}, broadcast=db.small)
    items = db.lineitem.filter("l_shipdate > date '1995-03-15'")
    items = items.join(orders, {"l_orderkey": "o_orderkey"}, broadcast=db.small)
    sums = items.group_by("l_orderkey", "o_orderdate", "o_shippriority").agg(net=f"sum({NET})")
    return db.take(sums.sort("net desc", "o_orderdate", "l_orderkey"), 10)


def q4(db: Database) -> Answer:
    """Run TPC-H query 4, which counts the orders with a late item, by priority."""
    late = db.lineitem.filter("l_commitdate < l_receiptdate")
    orders = db.orders.filter(_between("o_orderdate", "1993-07-01", "1993-09-30"))
    orders = orders.join(late, {"o_orderkey": "l_orderkey"}, "semi")
    return db.take(orders.group_by("o_orderpriority").agg(n="count(*)").sort("o_orderpriority"))


def q5(db: Database) -> Answer:
    """Run TPC-H query 5, which sums the domestic revenue of each nation in a region."""
    customers = _customers_in(db, _nations_in(db, "ASIA"))
    orders = db.orders.filter(_between("o_orderdate", "1994-01-01", "1994-12-31"))
    orders = orders.join(customers, {"o_custkey": "c_custkey"}, broadcast=db.small)
    items = db.lineitem.join(orders, {"l_orderkey": "o_orderkey"}, broadcast=db.small)
    keys = {"l_suppkey": "s_suppkey", "c_nationkey": "s_nationkey"}
    items = items.join(db.supplier, keys, broadcast=db.small)
    return db.take(items.group_by("n_name").agg(net=f"sum({NET})").sort("net desc"))


def q6(db: Database) -> Answer:
    """Run TPC-H query 6, which sums the revenue that certain discounts have cost."""
    items = db.lineitem.filter(_between("l_shipdate", "1994-01-01", "1994-12-31"))
    items = items.filter("l_discount between 0.05 and 0.07 and l_quantity < 24")
    return db.total(items, "sum(l_extendedprice * l_discount)")


def q7(db: Database) -> Answer:
    """Run TPC-H query 7, which sums the trade between two nations by year."""
    nations = db.nation.filter("n_name in ('FRANCE', 'GERMANY')")
    suppliers = _suppliers_in(db, nations).select("s_suppkey", seller="n_name")
    customers = _customers_in(db, nations).select("c_custkey", buyer="n_name")
    orders = db.orders.join(customers, {"o_custkey": "c_custkey"}, broadcast=db.small)
    items = db.lineitem.filter(_between("l_shipdate", "1995-01-01", "1996-12-31"))
    items = items.join(suppliers, {"l_suppkey": "s_suppkey"}, broadcast=db.small)
    items = items.join(orders, {"l_orderkey": "o_orderkey"}).filter("seller <> buyer")
    groups = items.with_columns(year="year(l_shipdate)").group_by("seller", "buyer", "year")
    return db.take(groups.agg(net=f"sum({NET})").sort("seller", "buyer", "year"))


def q8(db: Database) -> Answer:
    """Run TPC-H query 8, which computes one nation's share of a regional market by year."""
    parts = db.part.filter("p_type = 'ECONOMY ANODIZED STEEL'")
    customers = _customers_in(db, _nations_in(db, "AMERICA"))
    orders = db.orders.filter(_between("o_orderdate", "1995-01-01", "1996-12-31"))
    orders = orders.join(customers, {"o_custkey": "c_custkey"}, "semi", broadcast=db.small)
    items = db.lineitem.join(parts, {"l_partkey": "p_partkey"}, broadcast=db.small)
    items = items.join(_suppliers_in(db, db.nation), {"l_suppkey": "s_suppkey"}, broadcast=db.small)
    items = items.join(orders, {"l_orderkey": "o_orderkey"})
    years = items.with_columns(year="year(o_orderdate)", net=NET).group_by("year")
    return db.take(years.agg(share="sum(if(n_name = 'BRAZIL', net, 0)) / sum(net)").sort("year"))


def q9(db: Database) -> Answer:
    """Run TPC-H query 9, which sums the profit on certain parts by nation and year."""
    parts = db.part.filter("p_name like '%green%'")
    suppliers = _suppliers_in(db, db.nation)
    offers = db.partsupp.join(parts, {"ps_partkey": "p_partkey"}, broadcast=db.small)
    offers = offers.join(suppliers, {"ps_suppkey": "s_suppkey"}, broadcast=db.small)
    keys = {"l_partkey": "ps_partkey", "l_suppkey": "ps_suppkey"}
    items = db.lineitem.join(offers, keys, broadcast=db.small)
    items = items.join(db.orders, {"l_orderkey": "o_orderkey"})
    groups = items.with_columns(year="year(o_orderdate)").group_by("n_name", "year")
    sums = groups.agg(profit=f"sum({NET} - ps_supplycost * l_quantity)")
    return db.take(sums.sort("n_name", "year desc"))


def q10(db: Database) -> Answer:
    """Run TPC-H query 10, which finds the customers whose returns cost the most revenue."""
    orders = db.orders.filter(_between("o_orderdate", "1993-10-01", "1993-12-31"))
    items = db.lineitem.filter("l_returnflag = 'R'")
    items = items.join(orders, {"l_orderkey": "o_orderkey"}, broadcast=db.small)
    losses = items.group_by("o_custkey").agg(lost=f"sum({NET})")
    rows = db.customer.join(losses, {"c_custkey": "o_custkey"}, broadcast=db.small)
    rows = rows.join(db.nation, {"c_nationkey": "n_nationkey"}, broadcast=db.small).select(
        "c_custkey", "c_name", "lost", "c_acctbal", "n_name", "c_address", "c_phone", "c_comment"
    )
    return db.take(rows.sort("lost desc", "c_custkey"), 20)


def q11(db: Database) -> Answer:
    """Run TPC-H query 11, which finds the parts that make up much of a nation's stock value.

    Above scale 1, hardly any part reaches the threshold.
    """
    suppliers = _suppliers_in(db, db.nation.filter("n_name = 'GERMANY'"))
    stock = db.partsupp.join(suppliers, {"ps_suppkey": "s_suppkey"}, broadcast=db.small)
    parts = stock.group_by("ps_partkey").agg(worth="sum(ps_supplycost * ps_availqty)")
    parts = parts.persist(**db.options)
    [(whole,)] = db.total(parts, "sum(worth)")
    parts = parts.filter(sql("worth > $least", least=whole / 10_000))
    return db.collect(parts.sort("worth desc", "ps_partkey"))


def q12(db: Database) -> Answer:
    """Run TPC-H query 12, which counts late deliveries by shipping mode and order priority."""
    items = db.lineitem.filter(_between("l_receiptdate", "1994-01-01", "1994-12-31"))
    items = items.filter("l_shipdate < l_commitdate and l_commitdate < l_receiptdate")
    items = items.filter("l_shipmode in ('MAIL', 'SHIP')")
    rows = db.orders.join(items, {"o_orderkey": "l_orderkey"}, broadcast=db.small)
    rows = rows.with_columns(is_urgent="o_orderpriority in ('1-URGENT', '2-HIGH')")
    counts = rows.group_by("l_shipmode").agg(
        high="count(*) filter (is_urgent)", low="count(*) filter (not is_urgent)"
    )
    return db.take(counts.sort("l_shipmode"))


def q13(db: Database) -> Answer:
    """Run TPC-H query 13, which counts the customers by their number of orders."""
    orders = db.orders.filter("o_comment not like '%special%requests%'")
    rows = db.customer.join(orders, {"c_custkey": "o_custkey"}, "left")
    customers = rows.group_by("c_custkey").agg(placed="count(o_orderkey)")
    return db.take(customers.group_by("placed").agg(n="count(*)").sort("n desc", "placed desc"))


def q14(db: Database) -> Answer:
    """Run TPC-H query 14, which computes the share of promoted parts in a month's revenue."""
    items = db.lineitem.filter(_between("l_shipdate", "1995-09-01", "1995-09-30"))
    items = items.join(db.part, {"l_partkey": "p_partkey"})
    return db.total(items, f"100 * sum({NET}) filter (p_type like 'PROMO%') / sum({NET})")


def q15(db: Database) -> Answer:
    """Run TPC-H query 15, which finds the suppliers with the highest revenue in a quarter."""
    items = db.lineitem.filter(_between("l_shipdate", "1996-01-01", "1996-03-31"))
    sales = items.group_by("l_suppkey").agg(sold=f"sum({NET})").persist(**db.options)
    [(most,)] = db.total(sales, "max(sold)")
    best = sales.filter(sql("sold = $most", most=most))
    rows = db.supplier.join(best, {"s_suppkey": "l_suppkey"}, broadcast=db.small)
    rows = rows.select("s_suppkey", "s_name", "s_address", "s_phone", "sold")
    return db.take(rows.sort("s_suppkey"))


def q16(db: Database) -> Answer:
    """Run TPC-H query 16, which counts the suppliers without complaints for each kind of part."""
    parts = db.part.filter("p_brand <> 'Brand#45' and p_type not like 'MEDIUM POLISHED%'")
    parts = parts.filter("p_size in (3, 9, 14, 19, 23, 36, 45, 49)")
    blamed = db.supplier.filter("s_comment like '%Customer%Complaints%'")
    offers = db.partsupp.join(parts, {"ps_partkey": "p_partkey"}, broadcast=db.small)
    offers = offers.join(blamed, {"ps_suppkey": "s_suppkey"}, "anti", broadcast=db.small)
    counts = offers.group_by("p_brand", "p_type", "p_size").agg(n="count(distinct ps_suppkey)")
    return db.collect(counts.sort("n desc", "p_brand", "p_type", "p_size"))


def q17(db: Database) -> Answer:
    """Run TPC-H query 17, which computes the yearly revenue from unusually small orders."""
    parts = db.part.filter("p_brand = 'Brand#23' and p_container = 'MED BOX'")
    items = db.lineitem.join(parts, {"l_partkey": "p_partkey"}, "semi", broadcast=db.small)
    means = items.group_by("l_partkey").agg(usual="avg(l_quantity)")
    small = items.join(means, "l_partkey").filter("l_quantity < 0.2 * usual")
    return db.total(small, "sum(l_extendedprice) / 7")


def q18(db: Database) -> Answer:
    """Run TPC-H query 18, which finds the orders with very large quantities."""
    sums = db.lineitem.group_by("l_orderkey").agg(quantity="sum(l_quantity)")
    large = sums.filter("quantity > 300")
    orders = db.orders.join(large, {"o_orderkey": "l_orderkey"}, broadcast=db.small)
    rows = db.customer.join(orders, {"c_custkey": "o_custkey"}, broadcast=db.small).select(
        "c_name", "c_custkey", "o_orderkey", "o_orderdate", "o_totalprice", "quantity"
    )
    return db.take(rows.sort("o_totalprice desc", "o_orderdate", "o_orderkey"), 100)


def q19(db: Database) -> Answer:
    """Run TPC-H query 19, which sums the revenue of three kinds of parts shipped by air."""
    parts = db.part.with_columns(
        fewest="""case
            when p_brand = 'Brand#12' and p_size between 1 and 5
                and p_container in ('SM CASE', 'SM BOX', 'SM PACK', 'SM PKG') then 1
            when p_brand = 'Brand#23' and p_size between 1 and 10
                and p_container in ('MED BAG', 'MED BOX', 'MED PACK', 'MED PKG') then 10
            when p_brand = 'Brand#34' and p_size between 1 and 15
                and p_container in ('LG CASE', 'LG BOX', 'LG PACK', 'LG PKG') then 20 end"""
    ).filter("fewest is not null")
    items = db.lineitem.filter("l_shipmode in ('AIR', 'AIR REG')")
    items = items.filter("l_shipinstruct = 'DELIVER IN PERSON'")
    items = items.join(parts, {"l_partkey": "p_partkey"}, broadcast=db.small)
    return db.total(items.filter("l_quantity between fewest and fewest + 10"), f"sum({NET})")


def q20(db: Database) -> Answer:
    """Run TPC-H query 20, which finds a nation's suppliers with excess stock of certain parts."""
    parts = db.part.filter("p_name like 'forest%'")
    items = db.lineitem.filter(_between("l_shipdate", "1994-01-01", "1994-12-31"))
    items = items.join(parts, {"l_partkey": "p_partkey"}, "semi", broadcast=db.small)
    sales = items.group_by("l_partkey", "l_suppkey").agg(sold="sum(l_quantity)")
    keys = {"ps_partkey": "l_partkey", "ps_suppkey": "l_suppkey"}
    excess = db.partsupp.join(sales, keys, broadcast=db.small).filter("ps_availqty > 0.5 * sold")
    suppliers = _suppliers_in(db, db.nation.filter("n_name = 'CANADA'"))
    suppliers = suppliers.join(excess, {"s_suppkey": "ps_suppkey"}, "semi")
    return db.collect(suppliers.select("s_name", "s_address").sort("s_name"))


def q21(db: Database) -> Answer:
    """Run TPC-H query 21, which finds the suppliers who were the only late one in an order."""
    items = db.lineitem.with_columns(late="if(l_receiptdate > l_commitdate, l_suppkey, null)")
    orders = items.group_by("l_orderkey").agg(
        is_one_of_several="min(l_suppkey) < max(l_suppkey) and min(late) = max(late)",
        s_suppkey="min(late)",
        items="count(late)",
    )
    suppliers = _suppliers_in(db, db.nation.filter("n_name = 'SAUDI ARABIA'"))
    rows = orders.filter("is_one_of_several").join(suppliers, "s_suppkey", broadcast=db.small)
    rows = rows.join(db.orders.filter("o_orderstatus = 'F'"), {"l_orderkey": "o_orderkey"})
    return db.take(rows.group_by("s_name").agg(n="sum(items)").sort("n desc", "s_name"), 100)


def q22(db: Database) -> Answer:
    """Run TPC-H query 22, which counts wealthy customers without orders, by country code."""
    customers = db.customer.with_columns(code="left(c_phone, 2)")
    customers = customers.filter("code in ('13', '17', '18', '23', '29', '30', '31')")
    [(usual,)] = db.total(customers.filter("c_acctbal > 0"), "avg(c_acctbal)")
    wealthy = customers.filter(sql("c_acctbal > $usual", usual=usual))
    idle = wealthy.join(db.orders, {"c_custkey": "o_custkey"}, "anti")
    return db.take(idle.group_by("code").agg(n="count(*)", balance="sum(c_acctbal)").sort("code"))


def worst_q5(db: Database) -> Answer:
    """Run TPC-H query 5 with the worst join order, which starts with suppliers and customers.

    Without reordering, that join has 15 billion rows at scale 5, before the line items are joined.
    """
    rows = db.supplier.join(db.customer, {"s_nationkey": "c_nationkey"})
    rows = rows.join(db.orders, {"c_custkey": "o_custkey"})
    rows = rows.join(db.lineitem, {"o_orderkey": "l_orderkey", "s_suppkey": "l_suppkey"})
    rows = rows.join(db.nation, {"s_nationkey": "n_nationkey"})
    rows = rows.join(db.region, {"n_regionkey": "r_regionkey"})
    rows = rows.filter(_between("o_orderdate", "1994-01-01", "1994-12-31"))
    rows = rows.filter("r_name = 'ASIA'")
    return db.take(rows.group_by("n_name").agg(net=f"sum({NET})").sort("net desc"))


def worst_q9(db: Database) -> Answer:
    """Run TPC-H query 9 with the worst join order, in which the only selective join is last."""
    rows = db.orders.join(db.lineitem, {"o_orderkey": "l_orderkey"})
    rows = rows.join(db.partsupp, {"l_partkey": "ps_partkey", "l_suppkey": "ps_suppkey"})
    rows = rows.join(db.supplier, {"l_suppkey": "s_suppkey"})
    rows = rows.join(db.nation, {"s_nationkey": "n_nationkey"})
    rows = rows.join(db.part, {"l_partkey": "p_partkey"}).filter("p_name like '%green%'")
    groups = rows.with_columns(year="year(o_orderdate)").group_by("n_name", "year")
    sums = groups.agg(profit=f"sum({NET} - ps_supplycost * l_quantity)")
    return db.take(sums.sort("n_name", "year desc"))


QUERIES: dict[str, Callable[[Database], Answer]] = {
    f"q{number}": globals()[f"q{number}"] for number in range(1, 23)
}
WORST_ORDER: dict[str, Callable[[Database], Answer]] = {"q5": worst_q5, "q9": worst_q9}
"""Variants of `QUERIES` that join all tables in the worst order, and only then filter them."""
