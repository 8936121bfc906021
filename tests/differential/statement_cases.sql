-- Queries over the tables of test_statements.py, which are large enough for DuckDB's threads.
-- Each runs as one statement. A line may end with "-- ordered", and with "-- one thread".

-- topic: order of a scan
select id, s from big where k in (1, 5, 9, 44, 45, 46, 90, 91, 300, 301, 777) -- ordered
select id from big where k = 3 or s = 's17' or id between 70000 and 70100 -- ordered
select id from big where s in ('s1', 's2', 's3', 's4', 's5', 's6', 's7') and g = 1 -- ordered
select id, p from parts where k < 20 -- ordered
select id, p from parts where k < 50 and (p = 'a' or p is null) -- ordered
select id from big where f > 1e300 and k < 100 -- ordered
select id from big where f <> 1 and k < 10 -- ordered

-- topic: sorts
select id, k from big where k < 30 order by g -- ordered
select id, p from parts order by g -- ordered
select id, zero from big order by zero, f limit 70000 -- ordered
select id from big order by g desc limit 50 offset 20 -- ordered
select id from big order by f desc, id limit 50 -- ordered
select id from big order by f nulls first, id desc limit 50 -- ordered
select id from big order by n desc nulls first limit 9 -- ordered
select id, s from big order by id desc limit 9 -- ordered
select id + 1 from (from big order by k, id desc) where k < 20 -- ordered
select id from (from big order by k desc, id) where id % 7 = 0 limit 3000 offset 9000 -- ordered
select id from (from big order by k desc, id limit 100000) where g = 1 limit 10 offset 20000 -- ordered
select id from (from big order by k, id offset 199000) -- ordered
select k, count(*) c from big group by k order by c limit 20 -- ordered
select k, s, count(*) c from big where k < 200 group by all order by c limit 30000 -- ordered
select k, s from big group by all limit 20 offset 5 -- ordered
select id, name from big join small using (k) order by g limit 100 -- ordered
select id from parts order by p desc nulls first limit 20 -- ordered
select id from big order by to_hours(k) + to_days(g), id limit 2000 -- ordered
select id from big order by [g, n] desc, {a: n} limit 30 -- ordered

-- topic: shared subplans
with w as (from big order by k, id) select id from (from w limit 5 offset 90000) union all select id from (from w where g = 1 limit 7 offset 30000)
with w as (select k, s, sum(id) x from big group by all order by x) select (select sum(x) from (from w limit 9 offset 50000)), count(*) from w
with w as (select k, s, sum(id) x from big group by all) select * from (from w limit 9) a join w b using (k)
with w as (select k, sum(r) x from big group by k) select k from w where x = (select max(x) from w) -- one thread
select k from (select k, sum(r) x from big group by k) where x = (select max(x) from (select sum(r) x from big group by k)) -- one thread
with w as (select k, sum(r) x from big join small using (k) group by k) select count(*) from w a join w b using (k, x) where a.k < 20 -- one thread
select sum(a.n), count(*) from big a join (select k, max(id) id from big group by k) b using (k, id)
select count(*), sum(id) from big a where d > (select avg(d) from big b where a.k = b.k)
select count(*) from big where d > (select avg(d) from big)
with w as (select avg(d) x from big) select count(*) from big where d > (select x from w)

-- topic: windows
select sum(hash(id, x) % 999) from (select id, row_number() over (partition by g order by k) x from big) -- one thread
select sum(hash(id, x) % 999) from (select id, lag(id) over (partition by name order by g) x from big join small using (k))
select sum(hash(id, x, y) % 999) from (select id, sum(n) over (order by g rows 2 preceding) x, rank() over (order by g) y from big join small using (k))
select sum(hash(k, s, x) % 999) from (select k, s, ntile(7) over () x from (select distinct k, s from big))
select sum(hash(k, s, x) % 999) from (select k, s, row_number() over () x from (select distinct k, s from big))
select sum(hash(k, s, x) % 999) from (select k, s, lead(s) over (partition by k order by k) x from (select distinct k, s from big))
select sum(hash(id, x) % 999) from (select id, first_value(id) over (partition by g order by k range between 1 following and 1 following) x from big join small using (k))
select sum(hash(id, x, y) % 999) from (select id, row_number() over (partition by g order by n) x, lag(id) over (partition by k order by g) y from big join small using (k))
select id from big join small using (k) qualify row_number() over (partition by k order by g) <= 2
select id from big qualify row_number() over (partition by k order by g desc) = 1 -- one thread
select id, row_number() over (order by g) from big where k < 20 -- ordered -- one thread
select sum(hash(id, x) % 999) from (select id, avg(d) over (partition by k) x from big) -- one thread
select sum(hash(id, x) % 999) from (select id, median(n) over (partition by k order by g) x from big) -- one thread
select distinct on (k) k, id from big order by k, g -- ordered
select distinct on (k) k, id from big join small using (k)
select distinct on (k) k, id from big

-- topic: aggregates
select g, avg(id), avg(d), sum(d), avg(n), avg(distinct n), sum(distinct d), count(distinct s) from big group by g
select k, avg(d) filter (g = 1), sum(n + 1), avg(d * d), avg(id * 1000003), sum(n > 3) from big group by k
select k, avg(d), avg(id * 1000003), median(r), quantile_cont(d, [0.1, 0.7]) from big group by k -- one thread
select avg(d), avg(id * 1000003), min(f), max(f), min(s), max(t), count(n), count(*) from big -- one thread
select g, s, count(*), avg(d) from big group by rollup (g, s)
select name, avg(d), sum(n), count(n), count(*) from big left join small using (k) group by name
select g, bit_xor(id), bool_and(n > 0), count_if(n > 2), median(s), median(t) from big group by g
select k, sum(id::uhugeint * 12345678901234567) > 0 from big group by k -- one thread
select k, sum(distinct n / 4), avg(n / 4) filter (g = 1) from big group by k -- one thread
select k, sum(id / 8), round(stddev(n), 6) from big group by k -- one thread
select k, list(id order by g), first(id order by g), string_agg(s order by g) from big group by k -- one thread
select k, avg(t) from big group by k -- one thread
select k, max(list_sum([r, r * 3, 0.1])) from big group by k -- one thread
select date_trunc('day', z), min(z), max(z::date), count(*) from big group by all
select p, count(*), min(p), max(id), count(distinct g) from parts group by p
select distinct p from parts
select min(p), max(p), count(p) from parts where k = 5

-- topic: equal values that differ
select k, min(zero), max(zero) from big group by k -- one thread
select k, median(zero), quantile_disc(zero, 0.3) from big group by k -- one thread
select k, zero, count(*) from big group by all -- one thread
select distinct k, zero from big -- one thread
select k, min([zero]), max({a: zero}) from big group by k -- one thread
select distinct k, min(zero) over (partition by k)::varchar from big -- one thread
select k, zero from big join small using (k) where k < 9 order by k -- ordered
select zero from big order by zero limit 5 -- ordered

-- topic: joins and unions
select count(*), sum(id) from big where n not in (select k from small where k > 3)
select count(*), sum(id) from big where n not in (select n from big where id < 9)
select count(*), count(id), count(name) from big full join small on big.n = small.k and g = 1
select count(*), sum(id) from big left join small using (k) where name is null or g = 2
select count(*), sum(id) from big left join small using (k) where coalesce(name, 'x') <> 'n1'
select count(*), sum(id) from big left join (select distinct k from small) using (k)
select count(*), sum(id) from big join (select distinct f from big where id < 50 and f > 5) using (f) -- one thread
select count(*), sum(id) from big join (select 'nan'::double f union all select 1) using (f)
select count(*), sum(id) from big join (select -0.0::double zero from small where k = 1) using (zero)
select count(*), sum(id) from big a join (select distinct n from big where id < 9) b on a.n is not distinct from b.n
select count(*), sum(id) from parts a join (select distinct p from parts where p is null or p = '') b on a.p is not distinct from b.p
select count(*), sum(id) from big join small on big.k between small.k and small.k + 1 and small.k < 5
select name, count(*) from parts join frame using (p) group by name
select count(*), count(id), count(name), sum(k) from (from big union all by name from small)
select count(x), count(*) from (select null x from big union all select s from big where k = 1)
select * from (select k "K", s from big where id < 9 union all by name select k, null s from small)
select k from big where g = 1 intersect select n from big
select (select count(*) from big where n > 1), (select count(*) from big where g > 1)
select k, g, name, count(*) from big join small using (k) where k < 9 group by rollup (k, g, name)
with w as (select a.k x, b.k y from small a join small b on a.name = b.name and a.k < b.k and b.k < 40) select c.name || d.k from w join small c on c.k = x join small d on d.k = y where c.k < d.k union all select c.k || d.name from w join small c on c.k = x join small d on d.k = y
select count(*) from (select id from big left join kinds k on true where not (g = 1 and n > 2) union all select id from big left join kinds k on true where (g = 1 and n > 2) is null)
select k input0, g step3, s filename, max(id) file_row_number from big input1 where k < 9 group by all
select count(*), sum(id) from big where id < 0

-- topic: conditions that DuckDB may rewrite
select count(*) from parts where p > 'a' or p is null
select count(*) from parts where p not in ('a', '') and length(p) > 1
select count(*) from parts where coalesce(p, 'x') = 'x'
select count(*) from parts where p is distinct from 'null'
select count(*) from parts a join parts b using (id, p)
select p, count(*) from parts a join frame using (p) where name like '%null%' group by p
select z::varchar, hour(z), t - z::timestamp from big where id < 3
select count(*) from big where z >= '2026-03-29 03:00+02' and z::date = '2026-03-29'
select count(*) from big where d = 1.005 or d::int = 5 or d > 999.985
select count(*) from big where k::varchar = '007' or k + 1 > 999.5 or k::float = 3.5
select count(*) from big where date_trunc('day', t) = '2026-03-29 01:00'
select count(*) from big join (select k + 0.5 k from small) using (k)
select count(*) from big join (select k::bigint + 2147483000 k from small) using (k)
select count(*) from big a join (select t::date t from big where id < 2) b using (t)
select count(*) from big a join small b on a.n <> b.k and b.k < 2
select count(*), count(n) from big a semi join small b on a.k < b.k and a.g > b.k and coalesce(a.n, 1) + b.k > 1
select count(*), count(n) from big a anti join (from small where k < 9) b on a.k < b.k and a.n > b.k
select g, count(distinct n), count(distinct s) filter (n > 2), sum(distinct k) from big group by g
select name, sum(d), count(*), min(s) from big join small using (k) group by name
select count(*), sum(n), min(s) from big join (from small where k < 0) using (k)

-- topic: guards
select sum(text::int) from big where kind = 'number'
select count(*) from (from big where kind = 'number') where text::int > 5
select count(*) from big where kind = 'number' and text::int > 5
select count(*) from big where case when kind = 'number' then text::int > 5 end
select count(*) from (select text::int x from big where kind = 'number') where x > 5
select count(*) from (select text::int x from big where regexp_matches(text, '^[0-9]+$')) where x = 5
select count(*) from (from big where try_cast(text as int) is not null) where text::int in (1, 2)
select count(*) from (select text::int k from big where trim(kind) = 'number') join small using (k)
select count(*) from (from big where kind like '%umb%') b join small on b.text::int = small.k where small.k = 3
select count(*) from (from big join kinds using (kind)) where text::int > 5
select count(*) from (from big where kind in (select kind from kinds)) where text::int > 5
select count(*) from (select text::int k from big join kinds using (kind)) join small using (k)
select count(*) from (select text from big group by text having min(kind) = 'number') where text::int > 5
select count(*) from (select text from big qualify max(kind) over (partition by text) = 'number') where text::int > 5 -- one thread
select text::int x from big where kind = 'number' order by x desc, id limit 5 -- ordered
select count(*) from (select distinct text from big where upper(kind) = 'NUMBER') where text::int > 5
with w as (from big where upper(kind) = 'NUMBER') select count(*) from w where text::int = (select max(text::int) from w where text::int < 9)
select count(*) from (select text from big where kind = 'number' union all select k::varchar from small) where text::int > 5
select count(*) from (from big where k + 0 < 100) where k::tinyint > 5
select count(*) from (from big where abs(n) > 0) where ln(n) > 1
select count(*) from (from parts where p similar to '[0-9]+') where p::int > 5
select count(*) from (from parts where k < 0) where p::int > 5
