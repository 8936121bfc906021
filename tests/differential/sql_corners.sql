-- Queries that are easy to translate wrongly, one per line, over the tables of sql_generator.py.
-- The order of rows is compared if a line ends with "-- ordered".

-- topic: names
select a, a, A as a_1, t.a + 1, (select 1), 'x', null, t from t
select * from (select a, a, b as "A", a + 1, sum(b) over () from t)
select T.A, U."B", x.s from t, u, t as X where t.id = u.id and x.id = u.a
select a as b, b as a, id as "two words", s as "quo""te" from t where a > 1
select a + 1 as x, x * 2 as y, (select x + max(id) from u) from t where y > 2
select id, -id as id from t order by id -- ordered
select -id as id from t order by id + 0 -- ordered
select id as x, -id as X from t order by x -- ordered
select a, count(*) as PageViews from t group by a order by pageviews desc, 1 -- ordered
with w as (select id as c1, s as c2 from t) select 0 as c1, w.c1 as c2, w.c2 as c3 from w order by 1, 2 -- ordered
select * exclude (s, d) replace (a + 1 as a) rename (b as c) from t
select * exclude (u.a, t.b), u.* exclude (id) from t join u on t.id = u.id
select * from t as x(b, id, c)
select h.city, x.h.zip, h['zip'], s.upper(), x.s.length(), h.city.lower() from (select s, {city: s, zip: a} h from t) x
select struct_pack(u.a, u.b), struct_insert({x: 1}, s := u.s) from t join u using (id)
select list_transform([1, 2], lambda a: a + t.a + u.a), [x + u.b for x in [u.a, 1] if x > 0] from t join u using (id)
select u.id from t, u where t.id = u.id and list_filter([1, 2], lambda a: a = u.a) <> []
select "user", "current_date" from (select a as "user", b + 1 as "current_date" from t) where "current_date" > 1
with t as (select a + 1 as a from t), w(x) as (from t) from w, (with w as (select 5 y) from w)
select to_json({k: a})->'k'->>'$', s like 'a%' escape '!', -a ** 2, a between 1 and 2 is null from t

-- topic: joins
select *, t.a, u.a from t full join u using (a)
select * from t right join u using (a, s)
select a, count(*) from t full join u using (a) full join (select id as a from t) using (a) group by a
select * from (select a, b from t) natural left join (select s, a from u)
select unnest([a]) from t full join u using (a)
select coalesce(x, y), count(*) from (select 1 x from t) full join (select 2 y from u) on x = y group by 1
select t.id, u.id from t left join u on t.a = u.a and t.b > 1 and u.b > 1
select t.id, u.id from t full join u on t.a < u.a and u.b = 1
select t.id, k from t left join (select a, 7 as k from u) x using (a) where k is null or t.b = 1
select t.id, u.id from t left join u on t.a = u.a where not (u.b between 1 and 2)
select t.id, u.id from t left join u on t.a = u.a where not (t.b between u.b and 1)
select t.id, u.id from t left join u on t.a = u.a and u.b = (select max(b) from u x where x.a = u.a)
select t.id, u.id from t left join u on u.id = (select max(id) from u x where x.a = t.a)
select * from t semi join u on t.a = u.a and t.b < u.b anti join e using (a)
select t.id, u.id from t join u on t.a is not distinct from u.a and t.s is not distinct from u.s
select t.id, u.id from t, u where (t.a = u.a and t.b = 1 and u.s = 'a') or (t.a = u.a and t.b = 2)
select t.id, u.id from t join u on t.a = u.a and t.a = u.b and t.b = u.a
select count(*) from t, u, t x left join e on false
select t.id, x.* from t left join lateral (select u.id, t.b from u where u.a = t.a order by u.id desc limit 2) x on true
select t.id, n from t, lateral (select count(*) n from u where u.a < t.a)
select id, x, y from t, unnest([a, b]) as l(x), range(a) y where x > 0
select id, x from t left join unnest(range(a)) l(x) on true
select t.id from t join u using (a) where list_filter([t.b], lambda x: x > 0) <> [] and u.d * 2 > 1

-- topic: types
select t.id, u.id from t join u on t.a = '0' || u.a
select t.id, u.id from t join u on t.d = u.a
select t.id, u.id from t join u on (t.d / 5)::float = (u.d / 5)::decimal(9, 2)
select t.id, u.id from t join u on t.a + 16777216 = (u.a + 16777216)::float
select t.id, u.id from t join u on t.id::ubigint = u.a - 1 and (t.b > 1) = u.b
select t.id, u.id from t join u on date '2026-01-01' + t.a = timestamp '2026-01-01' + to_hours(12 * u.a)
select t.id, u.id from t join u on (t.a, t.b) = (u.a, u.b)
select t.id, u.id from t join u on t.a * -0.0::double = u.a * 0.0::double
select id, (select count(*) from u where repeat('0', u.id) || u.a = t.a) from t
select sum(a) * 1.5, sum(a) // 2, sum(a) * 9223372036854775807 / 2, typeof(sum(a)), [sum(a)] from t
select s::enum('b', 'a', 'B', '') as k, count(*) from t group by k order by k -- ordered
select max(k), min(k) < 'a' from (select distinct s::enum('b', 'a', 'B', '') as k from t)
select j->>'k', to_json([j]) from (select distinct to_json({k: a}) j from t)
select x[1] * 1.5, x[1] // 2 from (select [sum(a)] x from t)
select to_json(x) from (select distinct {j: to_json({k: a})} x from t)
select list_sort(x)::varchar from (select distinct [s::enum('b', 'a', 'B', ''), 'a'] x from t)
select date '2026-01-31' + gap from (select to_months(a) gap from t)
select max(date '2026-01-31' + gap) from (select distinct to_hours(a * 20) gap from t)
select a from t union all select s from u union all select d from t union all select null
select sum(a), 1 from t union all select d, 2.5::float from u
select sum(a) x from t union all select a from u union all select null order by x -- ordered
values (1, 'a', null), (2.5, null, null), (null, 'c', null)
select * from (values (timestamp '2026-01-01', 1), (date '2026-01-02', 2)) v(day)
select * from (values (1::tinyint), (2)), generate_series(1, 3)
select x, count(*) from (select null as x from t) group by rollup (x) order by 1, 2

-- topic: scalar subqueries
select id, (select count(*) from u where u.a = t.a), (select count(*) is null from e where e.a = t.a) from t
select id, (select count(*) from u where u.id = t.id + 4 group by u.id) from t
select id, (select count(*) as n from u where u.a = t.a having n > 0) from t
select id, (select count(*) from u where u.a = t.a having count(*) = 0) from t
select id, (select sum(n) from (select count(*) n from u where u.a = t.a)) from t
select id from t where b = (select count(*) from u where u.a = t.a and t.b < 2)
select id from t where 0 = (select coalesce(sum(b), 0) from u where u.id = t.id + 4)
select id, (select sum(u.b + t.b) from u where u.a < t.a or t.a is null) from t
select id, (select s from u where u.a = t.a order by id desc limit 1 offset 1) from t
select id, (select 1 from u where u.id = t.a), (select t.b), (select a from e), (select [s] from u where id = 1) from t
select id, (select max((select count(*) from t x where x.a = t.a and x.b = u.b)) from u) from t
select a, (select count(*) from u where u.a = t.a) + sum(b) from t group by a having sum(b) >= (select min(b) from u)
select (select max(b) from u where u.a = t.a) as m, count(*) from t group by m
select id, (select list(id) from (select id from u where u.a = t.a order by id desc)) from t
select id, (with w as (select b from u where u.a = t.a) select count(*) from w, w x where w.b = x.b) from t
select id, (select max(r) from (select rank() over (order by b) r from u where u.a <> t.a)) from t
select id, (select count(x.id) from u left join t x on x.a = u.a and x.b = t.b) from t
select id, (select count(*) from (select a from u where b = t.b except select t.a)) from t
select id, (select count(*) from (select 1 from u where u.a = t.a group by grouping sets (b, s))) from t

-- topic: in and exists
select id from t where a not in (select a from u)
select id from t where a not in (select a from e)
select id from t where id not in (select a from u where a is not null)
select id from t where a not in (select a from u where u.b = t.b)
select id from t where a not in (select a from u where u.id + t.id = 10)
select id, id in (select a from u), a in (select a from e), null in (select id from u), '1' in (select a from u) from t
select id, (a, b) in (select a, b from u where id < 4), (a, b) not in (select a, b from e) from t
select id from t where (a, b) in (select a, b from u)
select id from t where (id, b) not in (select id, b from u)
select id, a > all (select a from u), a <> any (select 1 from u), a >= any (select b from u where u.s = t.s) from t
select id, id < any (select (id + 3)::float from u) from t
select id from t where exists (select count(*) from e where e.a = t.a) and not exists (from e)
select id from t where exists (from u where u.a = t.a offset 1) or exists (from u limit 0)
select id from t where not exists (from u where t.a = 1)
select id from t where exists (from u where u.a = t.a and not exists (from t x where x.b = u.b and x.id > t.id))
select id from t where a in (select max(a) from u where u.b = t.b group by s) and 1 in (select a from u)

-- topic: grouping
select a, count(*), sum(b), avg(d) from e group by rollup (a)
select count(*) from t group by grouping sets ((), ())
select count(*) from e group by grouping sets (())
select a, b, sum(a), grouping(a, b), grouping(b) from t group by grouping sets ((a, b), (a), (a, b))
select a, count(*) from t group by cube (a, a)
select a, b, count(*) from t group by grouping sets (a, b) having a is not null
select * from (select id, count(*) from t group by rollup (id)) where id is null
select * from (select a, count(*) from t group by rollup (a)) where a = 1 or false
select a % 2 as k, s, count(distinct b), median(id), grouping(a % 2) from t group by cube (k, s)
select a, avg(9223372036854775000 + id), avg(b) filter (id > 2), min(s) from t group by rollup (a)
select a, avg(timestamp '2026-01-01' + to_days(b)) from t group by rollup (a)
select a, s from t group by rollup (a, s)
select 'all' as k, 2 as n, round(sum(d), 2) from t group by rollup (k)
select a + 1, upper(s), 5, count(*) from t group by all order by all desc -- ordered
select 1, count(*) from e group by all
select 1 from t group by all
select 1 from e having true
select sum(b) as b, max(id) as a from t group by t.a having b > 1 and a > 0 and sum(b) < 9
select -a as a from t group by -a having -a > 0
select a % 2 as a, count(*) from t group by a
select a, list(id), first(s), string_agg(s) from (from t order by id desc) group by a
with w as (select id, a from t order by b, id desc) select distinct on (a) a, id from w where id <= (select max(id) from w)
with w as (select a from t order by id desc) select list(a), (select first(a) from w) from w
select distinct on (a) a, id from t order by a, id desc -- ordered
select distinct a + 1 from t order by a + 1 desc nulls first -- ordered
select 5 as k, 5 + count(*), sum(5), [5], 2.5::decimal(5, 2) from t group by rollup (k)
select 'x' as k, 'x' || count(*) from t group by a, cube (k)
select 2 as k, a, sum(2) over () from t group by rollup (a, k) having count(*) > 2

-- topic: set operations
select a, s from t intersect select a, s from u
select a from t intersect all select a from u
select a from t except all select a from u except all select 1
select null except select null
select a from t union select b from u intersect select a from e union all select 1
select a, s from t union all by name select S, b from u
select count(*) from (select a from t union all select a from u)
select a from t union select b from u order by b desc limit 3 -- ordered
(select id from t order by id limit 2) union all (select id from u order by id desc limit 1)
select 1 union select 1.0 union all select '1'
select a from t union all select d from u union all select s from t

-- topic: windows and limits
select id, sum(b) over w, lag(s) over w, count(*) over () from t window w as (partition by a % 2 order by id)
select a, sum(sum(b)) over (order by a) * 1.5, rank() over (order by count(*)) from t group by a
select id, row_number() over (partition by a order by id desc) as n from t qualify n = 1
select a from t group by a qualify rank() over (order by sum(b)) <= (select 2)
select * from (select id, a, count(*) over (partition by b) n from t) where a = 1
select id, row_number() over () from (from t order by id desc)
select id, unnest([a, b]), count(*) over () from t
select id from t order by sum(b) over (partition by a), id limit 1 + 2 offset 1 -- ordered
select id from t order by id desc offset 5 -- ordered
select * from (select id from t order by id limit 4) where id > 1
select s from (from t order by id desc) where a > 0 limit 3 -- ordered
select count(*) from (select 1 from t, u limit 5)
select id from t limit 0
select id from t limit null
select row_number() over (order by (select null)) from t
select id, rank() over (order by (select b from u where u.id = t.id) desc, a) from t
select id, first(id order by (select -u.id from u where u.id = t.id), id) over (partition by a) from t

-- topic: random values
select bool_and(x = y and h.r = x) from (select r as x, r as y, h from (select h, h.r from (select {r: random()} h from t)))
select bool_and(r < 0.5) from (select random() r from range(200)) where r < 0.5
with w as (select random() from t) select count(*) from (from w union from w)
select k from (select random() < 0.5 as k, count(*) from range(200) group by random() < 0.5) where k
select count(*) between 1600 and 2400 from range(10000) where random() between 0.4 and 0.6
select count(*) between 4000 and 6000 from (select 1), range(10000) where random() < 0.5
select count(distinct (select random())), bool_or(x <> y) from (select random() x, random() y from t)
select first(uuid()) over () = first(uuid()) over () from range(2)
select list(r) = list_sort(list(r)) from (select max(random()) over (partition by id) r from t order by max(random()) over (partition by id))

-- topic: the order of lists and sorted subqueries
select id, (select x from unnest([9, b, a]) l(x) where x < 9 limit 1) from t
select id, (select unnest([7, a, 5]) limit 2 offset 2), (select x from (values (b), (a)) v(x) limit 1) from t
select id, (select string_agg(x) from (select regexp_split_to_table('z,' || s || ',c', ',') x limit 2)) from t
select id, (select list(n * x) from (select x, row_number() over () n from unnest([9, a, 5]) l(x))) from t
select id, x, row_number() over (partition by id), lag(x) over (partition by id) from (select id, unnest([9, t.a, 5]) x from t join u using (id))
select id, x from (select id, unnest([9, t.a]) x from t join u using (id)) qualify row_number() over (partition by id order by (select null)) = 1
with w as (select id, unnest([9, a, 5]) x from t join u using (id, a)) select distinct on (id) id, x, (select count(*) from w) from w
select list(id) from (select id, count(*) over () n from (from t order by id desc)) where n > 0
select id, (select max(a) from u) from (from t order by id desc) where b in (select b from u) -- ordered
select id, l.* from t, unnest(if(b > 0, [s, 'z', null], null)) with ordinality l(x, n) where n < 3
select id, x, ordinality from t left join generate_series(a, 1, -1) with ordinality l(x) on ordinality > 1
from range(3, 5) with ordinality r, unnest(['b', 'a']) with ordinality

-- topic: counting a table's rows
select count(t.*), count(T.*) filter (where a > 1), count(*) from t
select t.id, count(u.*), count(t.*) from t left join u on t.a = u.a and u.b > 0 group by all
select count(t.*), count(u.*), count(e.*) from t full join u using (a) left join e on e.id = t.id
select count(x.*) from (select null::int as n from u) x
select count(x.*) from (select a from u) x right join t on x.a is null and t.id < 3
select t.id, count(u.*) over (partition by t.b) from t left join u on t.id = u.id
select t.id from t left join u using (a) group by 1 having count(u.*) = 0
select t.id from t left join u using (a) group by 1 order by count(u.*), 1 -- ordered
select *, count(u.*) over () from t left join u using (id)
select id, (select count(u.*) from u where u.a = t.a) from t
select id, (select count(u.*) from t v left join u on u.id = v.id where v.a = t.a) from t
select t.id, count(x.*) from t left join (select id from u where u.a = t.a) x on true group by 1
select t.id, count(x.*) from t, unnest([a, b]) x(n) group by 1
with w as (from u) select t.b, count(w.*) from t left join w using (id) group by rollup (t.b)

-- topic: pivots
pivot t on s in ('a', 'b', 'B', '', null, 'id', 'it''s' as "8/1/20") using sum(a) group by id
select * from (pivot t on s in ('a', 'b', 'B', '') using count(*), max(d) as m, sum(a) + 1 group by b)
from (select a, b, d from t) pivot (sum(d) for a in (0, 1.0, '2', '03', -1))
from (select a, b, d from t) pivot (count(d) for d in (0.5, 0.50, 1.00) b in (1, null as nothing))
from t pivot (avg(d) as mean for (a, s) in ((1, 'a'), (2, '') as two, (0, null)) group by B) p(k)
pivot t on s in (a, "B") using coalesce(sum(a) filter (b > 0), 0), count(distinct b) group by d
pivot t on (a + 1) in (1, 2), (b > 0) in (true, false) group by s order by s -- ordered
pivot (from t order by id desc) on b in (0, 1) using list(id), first(s) group by a
pivot (select a, b from e) on a in (1, 2) using count(b), sum(b)
pivot e on a in (1, 2) using sum(b) group by s
with p as (pivot t on b in (0, 1) using sum(id) group by a) select x."0" - y."1", u.id from p x, p y, u where x.a = y.a + 1 and u.a = x.a
select id, (select "1" from (pivot (select b, d from u where u.a = t.a) on b in (1) using count(d))) from t
pivot (from t join u using (id)) on a_1 in (1, 2) using sum(b + b_1) group by s
pivot (select s, a, (date '2020-01-01' + b) as day from t) on day in (date '2020-01-01', '2020-01-02') using sum(a)
unpivot t on a, b
select * from (unpivot t on A, t.b as "it's", 'ID', d into name s value "8/1/20")
from t unpivot include nulls (v for k in (a, b, d)) x where x.k <> 'a'
unpivot t on columns(* exclude (s, id))
unpivot (select a, b from t) on *
unpivot t on a::varchar, s
unpivot e on a, b
unpivot (select id, a as name, b as value from t) on name, value
from (unpivot (from t order by id) on b, a) limit 7 -- ordered
select id, list(name), sum(value) from (unpivot t on b, a, d) group by id
select name, sum(value * u.a) from (unpivot t on b, a, d) join u using (id) group by name
pivot (unpivot (select id, a, b from t) on a, b) on name in ('a', 'b') using max(value)

-- topic: as-of joins and samples
select t.id, u.id from t asof join u using (a, id)
from t asof left join u using (id)
select t.id, u.id, u.s from t asof left join u on u.id * 2 <= t.a + t.id and t.s is not distinct from u.s
select t.id, u.id from t asof join u on t.d >= u.id
select t.id, u.id from t asof join u on t.id >= u.id where u.a = 1
select t.id, u.id from t asof left join u on t.id >= u.id and t.b = u.a where u.id between 2 and 5
select t.id, x.a from t asof join (from u where a is not null) x on t.id >= x.id
select t.id, e.id from t asof left join e on t.id >= e.id
select count(*), count(u.*) from t asof left join u on t.b >= u.a and t.s = u.s
select a.id, b.id, u.s from t a asof join t b on a.id - 3 >= b.id join u on u.a = b.a
select id from t where a in (select u.a from u asof join t x on u.b >= x.id)
select count(*) from t using sample 5
select count(*), count(distinct id) from t using sample 100 rows
select count(*) from t tablesample 3, u tablesample reservoir(2 rows)
select count(*) from t, u using sample 20
with s as (from t using sample 5) select count(*) from s a join s b using (id)
from t using sample 100% (bernoulli)
from t tablesample 100% (bernoulli, 1) join u tablesample 100% (system, 1) using (id)
from t using sample 0%
