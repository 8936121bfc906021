"""The 22 TPC-H queries in SQL, written independently of `queries.py` in order to check it.

The parameters come from the specification's validation run. Each `order by` is extended until no
rows tie. Both DuckDB and Sail can run the statements. The `/*+ ... */` comments are hints for
Spark.
"""

NET = "l_extendedprice * (1 - l_discount)"
STATEMENTS = {
    "q1": f"""
        select l_returnflag, l_linestatus, sum(l_quantity), sum(l_extendedprice), sum({NET}),
            sum({NET} * (1 + l_tax)), sum(l_quantity)::double / count(*),
            sum(l_extendedprice)::double / count(*), sum(l_discount)::double / count(*), count(*)
        from lineitem where l_shipdate <= date '1998-09-02' group by 1, 2 order by 1, 2""",
    "q2": """
        with offers as (
            select *, min(ps_supplycost) over (partition by p_partkey) as lowest
            from part join partsupp on p_partkey = ps_partkey
                join supplier on ps_suppkey = s_suppkey join nation on s_nationkey = n_nationkey
                join region on n_regionkey = r_regionkey
            where p_size = 15 and p_type like '%BRASS' and r_name = 'EUROPE')
        select s_acctbal, s_name, n_name, p_partkey, p_mfgr, s_address, s_phone, s_comment
        from offers where ps_supplycost = lowest order by 1 desc, 3, 2, 4 limit 100""",
    "q3": f"""
        with placed as (
            select /*+ broadcast(customer) */ * from orders join customer on o_custkey = c_custkey
            where c_mktsegment = 'BUILDING' and o_orderdate < date '1995-03-15')
        select /*+ broadcast(placed) */ l_orderkey, o_orderdate, o_shippriority, sum({NET})
        from lineitem join placed on l_orderkey = o_orderkey where l_shipdate > date '1995-03-15'
        group by 1, 2, 3 order by 4 desc, 2, 1 limit 10""",
    "q4": """
        select o_orderpriority, count(*) from orders
        where year(o_orderdate) = 1993 and quarter(o_orderdate) = 3
            and o_orderkey in (select l_orderkey from lineitem where l_commitdate < l_receiptdate)
        group by 1 order by 1""",
    "q5": f"""
        with buyers as (
            select c_custkey, c_nationkey, n_name
            from nation join region on n_regionkey = r_regionkey
                join customer on n_nationkey = c_nationkey
            where r_name = 'ASIA'),
        placed as (
            select /*+ broadcast(buyers) */ o_orderkey, c_nationkey, n_name
            from orders join buyers on o_custkey = c_custkey
            where o_orderdate between date '1994-01-01' and date '1994-12-31')
        select /*+ broadcast(placed, supplier) */ n_name, sum({NET})
        from lineitem join placed on l_orderkey = o_orderkey
            join supplier on l_suppkey = s_suppkey and c_nationkey = s_nationkey
        group by 1 order by 2 desc""",
    "q6": """
        select sum(l_extendedprice * l_discount) from lineitem
        where l_shipdate between date '1994-01-01' and date '1994-12-31'
            and l_discount between 0.05 and 0.07 and l_quantity < 24""",
    "q7": f"""
        select seller.n_name as selling, buyer.n_name as buying, year(l_shipdate), sum({NET})
        from lineitem join orders on l_orderkey = o_orderkey join supplier on l_suppkey = s_suppkey
            join customer on o_custkey = c_custkey
            join nation seller on s_nationkey = seller.n_nationkey
            join nation buyer on c_nationkey = buyer.n_nationkey
        where (seller.n_name = 'FRANCE' and buyer.n_name = 'GERMANY'
                or seller.n_name = 'GERMANY' and buyer.n_name = 'FRANCE')
            and year(l_shipdate) in (1995, 1996)
        group by 1, 2, 3 order by 1, 2, 3""",
    "q8": f"""
        select year(o_orderdate), sum(if(seller.n_name = 'BRAZIL', {NET}, 0))::double / sum({NET})
        from lineitem join part on l_partkey = p_partkey join orders on l_orderkey = o_orderkey
            join supplier on l_suppkey = s_suppkey join customer on o_custkey = c_custkey
            join nation seller on s_nationkey = seller.n_nationkey
            join nation buyer on c_nationkey = buyer.n_nationkey
            join region on buyer.n_regionkey = r_regionkey
        where r_name = 'AMERICA' and year(o_orderdate) in (1995, 1996)
            and p_type = 'ECONOMY ANODIZED STEEL'
        group by 1 order by 1""",
    "q9": f"""
        select n_name, year(o_orderdate), sum({NET} - ps_supplycost * l_quantity)
        from lineitem join part on l_partkey = p_partkey join orders on l_orderkey = o_orderkey
            join partsupp on l_partkey = ps_partkey and l_suppkey = ps_suppkey
            join supplier on l_suppkey = s_suppkey join nation on s_nationkey = n_nationkey
        where p_name like '%green%' group by 1, 2 order by 1, 2 desc""",
    "q10": f"""
        with losses as (
            select /*+ broadcast(orders) */ o_custkey, sum({NET}) as lost
            from lineitem join orders on l_orderkey = o_orderkey
            where o_orderdate between date '1993-10-01' and date '1993-12-31'
                and l_returnflag = 'R'
            group by 1)
        select /*+ broadcast(losses) */
            c_custkey, c_name, lost, c_acctbal, n_name, c_address, c_phone, c_comment
        from customer join losses on c_custkey = o_custkey join nation on c_nationkey = n_nationkey
        order by 3 desc, 1 limit 20""",
    "q11": """
        with stock as (
            select ps_partkey, sum(ps_supplycost * ps_availqty) as worth
            from partsupp join supplier on ps_suppkey = s_suppkey
                join nation on s_nationkey = n_nationkey
            where n_name = 'GERMANY' group by 1)
        select ps_partkey, worth from (select *, sum(worth) over () as whole from stock)
        where worth > 0.0001 * whole order by 2 desc, 1""",
    "q12": """
        select l_shipmode, count_if(o_orderpriority < '3'), count_if(o_orderpriority > '3')
        from lineitem join orders on l_orderkey = o_orderkey
        where l_shipmode in ('MAIL', 'SHIP') and year(l_receiptdate) = 1994
            and l_shipdate < l_commitdate and l_commitdate < l_receiptdate
        group by 1 order by 1""",
    "q13": """
        select placed, count(*) from (
            select (
                select count(*) from orders
                where o_custkey = c_custkey and o_comment not like '%special%requests%') as placed
            from customer)
        group by 1 order by 2 desc, 1 desc""",
    "q14": f"""
        select 100 * sum(if(p_type like 'PROMO%', {NET}, 0)) / sum({NET})
        from lineitem join part on l_partkey = p_partkey
        where year(l_shipdate) = 1995 and month(l_shipdate) = 9""",
    "q15": f"""
        with sales as (
            select s_suppkey, s_name, s_address, s_phone, sum({NET}) as sold
            from lineitem join supplier on l_suppkey = s_suppkey
            where year(l_shipdate) = 1996 and quarter(l_shipdate) = 1 group by 1, 2, 3, 4)
        select s_suppkey, s_name, s_address, s_phone, sold
        from (select *, max(sold) over () as most from sales) where sold = most order by 1""",
    "q16": """
        select p_brand, p_type, p_size, count(distinct ps_suppkey)
        from partsupp join part on ps_partkey = p_partkey join supplier on ps_suppkey = s_suppkey
        where p_brand <> 'Brand#45' and p_type not like 'MEDIUM POLISHED%'
            and p_size in (3, 9, 14, 19, 23, 36, 45, 49)
            and s_comment not like '%Customer%Complaints%'
        group by 1, 2, 3 order by 4 desc, 1, 2, 3""",
    "q17": """
        select sum(l_extendedprice) / 7 from lineitem join part on l_partkey = p_partkey
        where p_brand = 'Brand#23' and p_container = 'MED BOX'
            and l_quantity < 0.2 * (
                select avg(l_quantity) from lineitem where l_partkey = p_partkey)""",
    "q18": """
        with large as (
            select l_orderkey, sum(l_quantity) as quantity from lineitem
            group by 1 having quantity > 300),
        placed as (
            select /*+ broadcast(large) */ * from orders join large on o_orderkey = l_orderkey)
        select /*+ broadcast(placed) */
            c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice, quantity
        from customer join placed on c_custkey = o_custkey order by 5 desc, 4, 3 limit 100""",
    "q19": f"""
        select sum({NET}) from lineitem join part on l_partkey = p_partkey
            join (values
                ('Brand#12', 'SM (CASE|BOX|PACK|PKG)', 1, 5),
                ('Brand#23', 'MED (BAG|BOX|PACK|PKG)', 10, 10),
                ('Brand#34', 'LG (CASE|BOX|PACK|PKG)', 20, 15)
            ) kinds(brand, containers, fewest, largest) on p_brand = brand
        where l_shipmode in ('AIR', 'AIR REG') and l_shipinstruct = 'DELIVER IN PERSON'
            and l_quantity between fewest and fewest + 10 and p_size between 1 and largest
            and p_container similar to containers""",
    "q20": """
        select s_name, s_address from supplier join nation on s_nationkey = n_nationkey
        where n_name = 'CANADA' and s_suppkey in (
            select ps_suppkey from partsupp join part on ps_partkey = p_partkey
            where p_name like 'forest%' and 2 * ps_availqty > (
                select sum(l_quantity) from lineitem
                where l_partkey = ps_partkey and l_suppkey = ps_suppkey
                    and year(l_shipdate) = 1994))
        order by 1""",
    "q21": """
        with late as (select * from lineitem where l_receiptdate > l_commitdate)
        select s_name, count(*)
        from late join orders on l_orderkey = o_orderkey join supplier on l_suppkey = s_suppkey
            join nation on s_nationkey = n_nationkey
        where o_orderstatus = 'F' and n_name = 'SAUDI ARABIA'
            and exists (
                select * from lineitem other
                where other.l_orderkey = late.l_orderkey and other.l_suppkey <> late.l_suppkey)
            and not exists (
                select * from late other
                where other.l_orderkey = late.l_orderkey and other.l_suppkey <> late.l_suppkey)
        group by 1 order by 2 desc, 1 limit 100""",
    "q22": """
        with chosen as (
            select * from customer where left(c_phone, 2)::int in (13, 17, 18, 23, 29, 30, 31))
        select left(c_phone, 2), count(*), sum(c_acctbal) from chosen
        where c_acctbal > (select avg(c_acctbal) from chosen where c_acctbal > 0)
            and c_custkey not in (select o_custkey from orders)
        group by 1 order by 1""",
}
