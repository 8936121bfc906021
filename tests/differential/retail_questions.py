"""Ten questions after TPC-DS, each as a dataset and as SQL, and small tables for them.

A question gets `t`, which returns the dataset of a table, perhaps with a filter.
"""

KEYS = ["i_item_id", "i_item_desc", "i_category", "i_class", "i_current_price"]
LEVELS = ["i_product_name", "i_brand", "i_class", "i_category"]
YEAR = "d_month_seq between 1200 and 1211"
PEOPLE = "cd_gender = 'M' and cd_marital_status = 'S' and cd_education_status = 'College'"
MEANS = {
    name: f"avg(ss_{name})" for name in ("quantity", "list_price", "coupon_amt", "sales_price")
}
CHANNELS = [
    ("store", "ss", "store_sk"),
    ("web", "ws", "ship_customer_sk"),
    ("catalog", "cs", "ship_addr_sk"),
]


def first_100(rows, *order):
    return rows.sort([f"{term} nulls first" for term in order]).limit(100)


def q03(t):
    sales = t("store_sales").join(t("date_dim", "d_moy = 11"), {"ss_sold_date_sk": "d_date_sk"})
    sales = sales.join(t("item", "i_manufact_id = 128"), {"ss_item_sk": "i_item_sk"})
    brands = sales.group_by("d_year", "i_brand_id", "i_brand").agg(total="sum(ss_ext_sales_price)")
    return brands.sort("d_year", "total desc", "i_brand_id").limit(100)


def q07(t):
    promoted = t("promotion", "'N' in (p_channel_email, p_channel_event)")
    sales = t("store_sales").join(t("customer_demographics", PEOPLE), {"ss_cdemo_sk": "cd_demo_sk"})
    sales = sales.join(t("date_dim", "d_year = 2000"), {"ss_sold_date_sk": "d_date_sk"})
    sales = sales.join(promoted, {"ss_promo_sk": "p_promo_sk"})
    sales = sales.join(t("item"), {"ss_item_sk": "i_item_sk"})
    return first_100(sales.group_by("i_item_id").agg(**MEANS), "i_item_id")


def q16(t):
    days = t("date_dim", "d_date between '2002-02-01' and '2002-04-02'")
    centres = t("call_center", "cc_county = 'Williamson County'")
    sales = t("catalog_sales").join(days, {"cs_ship_date_sk": "d_date_sk"})
    sales = sales.join(
        t("customer_address", "ca_state = 'GA'"), {"cs_ship_addr_sk": "ca_address_sk"}
    )
    sales = sales.join(centres, {"cs_call_center_sk": "cc_call_center_sk"})
    elsewhere = {"suffix": "_r", "where": "cs_warehouse_sk <> cs_warehouse_sk_r"}
    sales = sales.join(t("catalog_sales"), "cs_order_number", "semi", **elsewhere)
    kept = sales.join(t("catalog_returns"), {"cs_order_number": "cr_order_number"}, "anti")
    return kept.group_by().agg(
        n="count(distinct cs_order_number)",
        cost="sum(cs_ext_ship_cost)",
        profit="sum(cs_net_profit)",
    )


def q22(t):
    """There is no rollup, so this is a union."""
    stock = t("inventory").join(t("date_dim", YEAR), {"inv_date_sk": "d_date_sk"})
    stock = stock.join(t("item"), {"inv_item_sk": "i_item_sk"})
    first, *others = (
        stock.group_by(LEVELS[:n]).agg(qoh="avg(inv_quantity_on_hand)") for n in (4, 3, 2, 1, 0)
    )
    return first_100(first.union(others), "qoh", *LEVELS)


def q51(t):
    over = "over (partition by item order by d_date)"

    def running(channel, p):
        sales = t(f"{channel}_sales", f"{p}_item_sk is not null")
        sales = sales.join(t("date_dim", YEAR), {f"{p}_sold_date_sk": "d_date_sk"})
        days = sales.group_by("d_date", item=f"{p}_item_sk").agg(sold=f"sum({p}_sales_price)")
        return days.select("item", "d_date", **{channel: f"sum(sold) {over}"})

    both = running("web", "ws").join(running("store", "ss"), ["item", "d_date"], "full")
    highest = both.with_columns(a=f"max(web) {over}", b=f"max(store) {over}")
    return first_100(highest.filter("a > b"), "item", "d_date")


def q65(t):
    days = t("date_dim", "d_month_seq between 1176 and 1187")
    sales = t("store_sales", "ss_store_sk is not null").join(days, {"ss_sold_date_sk": "d_date_sk"})
    sold = sales.group_by("ss_store_sk", "ss_item_sk").agg(revenue="sum(ss_sales_price)")
    slow = sold.filter("revenue <= 0.7 * avg(revenue) over (partition by ss_store_sk)")
    slow = slow.join(t("store"), {"ss_store_sk": "s_store_sk"}).join(
        t("item"), {"ss_item_sk": "i_item_sk"}
    )
    names = (
        "s_store_name",
        "i_item_desc",
        "revenue",
        "i_current_price",
        "i_wholesale_cost",
        "i_brand",
    )
    return first_100(slow.select(names), *names)


def q76(t):
    first, *others = (
        t(f"{channel}_sales", f"{p}_{column} is null").select(
            channel=f"'{channel}'",
            col=f"'{p}_{column}'",
            d_date_sk=f"{p}_sold_date_sk",
            i_item_sk=f"{p}_item_sk",
            price=f"{p}_ext_sales_price",
        )
        for channel, p, column in CHANNELS
    )
    keys = "channel", "col", "d_year", "d_qoy", "i_category"
    sales = first.union(others).join(t("date_dim"), "d_date_sk").join(t("item"), "i_item_sk")
    return first_100(sales.group_by(keys).agg(n="count(*)", total="sum(price)"), *keys)


def q90(t):
    families = t("household_demographics", "hd_dep_count = 6")
    sales = t("web_sales").join(families, {"ws_ship_hdemo_sk": "hd_demo_sk"})
    sales = sales.join(
        t("web_page", "wp_char_count between 1 and 9000"), {"ws_web_page_sk": "wp_web_page_sk"}
    )
    am, pm = (
        sales.join(t("time_dim", f"t_hour in {hours}"), {"ws_sold_time_sk": "t_time_sk"})
        .group_by()
        .agg(n="count(*)")
        for hours in ((8, 9), (19, 20))
    )
    return am.join(pm, how="cross", suffix="_pm").select(ratio="n / nullif(n_pm, 0)")


def q93(t):
    on = {"ss_item_sk": "sr_item_sk", "ss_ticket_number": "sr_ticket_number"}
    reason = t("reason", "r_reason_desc = min(r_reason_desc) over ()")
    sales = (
        t("store_sales")
        .join(t("store_returns"), on, "left")
        .join(reason, {"sr_reason_sk": "r_reason_sk"})
    )
    kept = "sum((ss_quantity - coalesce(sr_return_quantity, 0)) * ss_sales_price)"
    return first_100(sales.group_by("ss_customer_sk").agg(total=kept), "total", "ss_customer_sk")


def q98(t):
    items = t("item", "i_category in ('Sports', 'Books', 'Home')")
    days = t("date_dim", "d_date between '1999-02-22' and '1999-03-24'")
    sales = (
        t("store_sales")
        .join(items, {"ss_item_sk": "i_item_sk"})
        .join(days, {"ss_sold_date_sk": "d_date_sk"})
    )
    sums = sales.group_by(KEYS).agg(revenue="sum(ss_ext_sales_price)")
    shares = sums.with_columns(share="revenue * 100 / sum(revenue) over (partition by i_class)")
    order = "i_category", "i_class", "i_item_id", "i_item_desc", "share"
    return shares.sort([f"{name} nulls first" for name in order])


def _sold(channel, p, *joins):
    items = f"JOIN date_dim ON {p}_sold_date_sk = d_date_sk JOIN item ON {p}_item_sk = i_item_sk"
    return " ".join([f"{channel}_sales", items, *joins])


def _running(channel, p):
    return f"""(SELECT i_item_sk item, d_date, sum(sum({p}_sales_price))
        OVER (PARTITION BY i_item_sk ORDER BY d_date) {channel}
        FROM {_sold(channel, p)} WHERE {YEAR} GROUP BY i_item_sk, d_date)"""


_BY_CHANNEL = " UNION ALL ".join(
    f"""SELECT '{channel}', '{p}_{column}', d_year, d_qoy, i_category, count(*),
        sum({p}_ext_sales_price) FROM {_sold(channel, p)} WHERE {p}_{column} IS NULL GROUP BY ALL"""
    for channel, p, column in CHANNELS
)
STATEMENTS = {
    q03: f"""SELECT d_year, i_brand_id, i_brand, sum(ss_ext_sales_price) FROM {_sold("store", "ss")}
        WHERE d_moy = 11 AND i_manufact_id = 128 GROUP BY ALL ORDER BY 1, 4 DESC, 2 LIMIT 100""",
    q07: f"""SELECT i_item_id, {", ".join(MEANS.values())} FROM {_sold("store", "ss")}
        JOIN customer_demographics ON ss_cdemo_sk = cd_demo_sk
        JOIN promotion ON ss_promo_sk = p_promo_sk WHERE {PEOPLE} AND d_year = 2000
        AND (p_channel_email = 'N' OR p_channel_event = 'N')
        GROUP BY ALL ORDER BY 1 NULLS FIRST LIMIT 100""",
    q16: """SELECT count(DISTINCT cs_order_number), sum(cs_ext_ship_cost), sum(cs_net_profit)
        FROM catalog_sales one JOIN date_dim ON cs_ship_date_sk = d_date_sk
        JOIN customer_address ON cs_ship_addr_sk = ca_address_sk
        JOIN call_center ON cs_call_center_sk = cc_call_center_sk
        WHERE d_date BETWEEN '2002-02-01' AND '2002-04-02' AND ca_state = 'GA'
        AND cc_county = 'Williamson County' AND EXISTS (FROM catalog_sales other
            WHERE cs_order_number = one.cs_order_number AND cs_warehouse_sk <> one.cs_warehouse_sk)
        AND NOT EXISTS (FROM catalog_returns WHERE cr_order_number = cs_order_number)""",
    q22: f"""SELECT {", ".join(LEVELS)}, avg(inv_quantity_on_hand) qoh FROM inventory
        JOIN date_dim ON inv_date_sk = d_date_sk JOIN item ON inv_item_sk = i_item_sk WHERE {YEAR}
        GROUP BY ROLLUP ({", ".join(LEVELS)})
        ORDER BY qoh NULLS FIRST, {" NULLS FIRST, ".join(LEVELS)} NULLS FIRST LIMIT 100""",
    q51: f"""SELECT *, max(web) OVER w a, max(store) OVER w b
        FROM {_running("web", "ws")} FULL JOIN {_running("store", "ss")} USING (item, d_date)
        WINDOW w AS (PARTITION BY item ORDER BY d_date) QUALIFY a > b ORDER BY 1, 2 LIMIT 100""",
    q65: """WITH sold AS (SELECT ss_store_sk, ss_item_sk, sum(ss_sales_price) revenue
            FROM store_sales JOIN date_dim ON ss_sold_date_sk = d_date_sk
            WHERE d_month_seq BETWEEN 1176 AND 1187 GROUP BY ALL)
        SELECT s_store_name, i_item_desc, revenue, i_current_price, i_wholesale_cost, i_brand
        FROM sold JOIN store ON ss_store_sk = s_store_sk JOIN item ON ss_item_sk = i_item_sk
        WHERE revenue <= 0.7 * (SELECT avg(revenue) FROM sold WHERE ss_store_sk = s_store_sk)
        ORDER BY ALL NULLS FIRST LIMIT 100""",
    q76: f"FROM ({_BY_CHANNEL}) ORDER BY ALL NULLS FIRST LIMIT 100",
    q90: """SELECT count(*) FILTER (t_hour IN (8, 9)) / count(*) FILTER (t_hour IN (19, 20))
        FROM web_sales JOIN household_demographics ON ws_ship_hdemo_sk = hd_demo_sk
        JOIN web_page ON ws_web_page_sk = wp_web_page_sk
        JOIN time_dim ON ws_sold_time_sk = t_time_sk
        WHERE hd_dep_count = 6 AND wp_char_count BETWEEN 1 AND 9000""",
    q93: """SELECT ss_customer_sk,
            sum((ss_quantity - coalesce(sr_return_quantity, 0)) * ss_sales_price) total
        FROM store_sales JOIN store_returns
            ON ss_item_sk = sr_item_sk AND ss_ticket_number = sr_ticket_number
        JOIN reason ON sr_reason_sk = r_reason_sk
        WHERE r_reason_desc = (SELECT min(r_reason_desc) FROM reason)
        GROUP BY ALL ORDER BY 2 NULLS FIRST, 1 NULLS FIRST LIMIT 100""",
    q98: f"""SELECT {", ".join(KEYS)}, sum(ss_ext_sales_price) revenue,
            revenue * 100 / sum(revenue) OVER (PARTITION BY i_class) AS share
        FROM {_sold("store", "ss")} WHERE i_category IN ('Sports', 'Books', 'Home')
        AND d_date BETWEEN '1999-02-22' AND '1999-03-24' GROUP BY {", ".join(KEYS)}
        ORDER BY 3 NULLS FIRST, 4 NULLS FIRST, 1 NULLS FIRST, 2 NULLS FIRST, share NULLS FIRST""",
}

_DAYS, _ITEMS, _FEW, _PRICE = 260, 40, 6, "(any_of(9999) / 100)::decimal(7, 2)"
_DATE = "(date '1998-01-01' + 7 * n::int)"


def _sales(p, **more):
    columns = {
        "sold_date_sk": _DAYS,
        "item_sk": _ITEMS,
        "sales_price": _PRICE,
        "ext_sales_price": _PRICE,
    }
    return 9000, {f"{p}_{name}": values for name, values in (columns | more).items()}


TABLES = {
    "date_dim": (
        _DAYS,
        {
            "d_date_sk": "n",
            "d_date": _DATE,
            "d_year": f"year{_DATE}",
            "d_moy": f"month{_DATE}",
            "d_qoy": f"quarter{_DATE}",
            "d_month_seq": "1176 + n * 12 // 52",
        },
    ),
    "item": (
        _ITEMS,
        {
            "i_item_sk": "n",
            "i_item_id": "'item ' || n",
            "i_item_desc": "'about ' || n",
            "i_brand_id": "n % 9",
            "i_brand": "'brand ' || n % 9",
            "i_manufact_id": [128, 129],
            "i_product_name": ["cup", "ball"],
            "i_class": ["a", "b", None],
            "i_category": ["Sports", "Books", "Music"],
            "i_current_price": _PRICE,
            "i_wholesale_cost": _PRICE,
        },
    ),
    "store_sales": _sales(
        "ss",
        store_sk=_FEW,
        cdemo_sk=_FEW,
        promo_sk=_FEW,
        customer_sk=300,
        ticket_number=200,
        quantity=9,
        list_price=_PRICE,
        coupon_amt=_PRICE,
    ),
    "web_sales": _sales(
        "ws", ship_customer_sk=300, ship_hdemo_sk=_FEW, web_page_sk=_FEW, sold_time_sk=24
    ),
    "catalog_sales": _sales(
        "cs",
        ship_date_sk=_DAYS,
        ship_addr_sk=_FEW,
        call_center_sk=_FEW,
        order_number=4000,
        warehouse_sk=2,
        ext_ship_cost=_PRICE,
        net_profit=_PRICE,
    ),
    "store_returns": (
        900,
        {
            "sr_item_sk": _ITEMS,
            "sr_ticket_number": 200,
            "sr_reason_sk": _FEW,
            "sr_return_quantity": 3,
        },
    ),
    "catalog_returns": (900, {"cr_order_number": 4000}),
    "inventory": (9000, {"inv_date_sk": _DAYS, "inv_item_sk": _ITEMS, "inv_quantity_on_hand": 999}),
    "customer_demographics": (
        _FEW,
        {
            "cd_demo_sk": "n",
            "cd_gender": ["M", "F"],
            "cd_marital_status": ["S"],
            "cd_education_status": ["College"],
        },
    ),
    "promotion": (
        _FEW,
        {"p_promo_sk": "n", "p_channel_email": ["N", "Y"], "p_channel_event": ["Y", "N", None]},
    ),
    "customer_address": (_FEW, {"ca_address_sk": "n", "ca_state": ["GA", "TN"]}),
    "call_center": (_FEW, {"cc_call_center_sk": "n", "cc_county": ["Williamson County", None]}),
    "household_demographics": (_FEW, {"hd_demo_sk": "n", "hd_dep_count": [6, 2]}),
    "web_page": (_FEW, {"wp_web_page_sk": "n", "wp_char_count": [500, 9500]}),
    "time_dim": (24, {"t_time_sk": "n", "t_hour": "n"}),
    "store": (_FEW, {"s_store_sk": "n", "s_store_name": ["north", "south", None]}),
    "reason": (_FEW, {"r_reason_sk": "n", "r_reason_desc": "'reason ' || n"}),
}
"""The rows of each table, and its columns as `test_questions.stored` takes them."""
