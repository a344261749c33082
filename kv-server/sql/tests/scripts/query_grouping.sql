create table sale (id int primary key, region text, item text, n int);
insert into sale values (1, 'east', 'nut', 1), (2, 'east', 'bolt', 2), (3, 'west', 'nut', 4), (4, null, 'nut', 8), (5, 'east', 'nut', 16);
select region, item, grouping(region, item), sum(n), max(region), count(distinct item) from sale group by rollup (region, item) order by 3, 1, 2;
select upper(region), item, string_agg(n::text, '+' order by n desc) from sale group by cube (region, 2) order by grouping(item, region), 1, 2;
select region, n % 2, count(*) from sale group by grouping sets (region, (n % 2), (), ()) order by 1, 2, 3;
select count(*) from (select from sale group by rollup (region, item), rollup (region)) s;
select count(*) from (select from sale group by distinct rollup (region, item), rollup (region)) s;
select n + 1, n from sale where id = 1 group by n + 1, rollup (n) order by 2;
select 1 as one, count(*) + 1 from sale group by rollup (one) order by 1;
select region, rank() over (partition by grouping(region) order by region) from sale group by rollup (region) order by 1, 2;
select (select grouping(region) || coalesce(region, '-')) from sale group by rollup (region) order by 1;
select distinct id from sale where id < 3 group by id, rollup (item) order by 1;
select grouping(region) from sale where id = 1 group by region;

-- Empty sets have a group without rows, and conditions on keys see the nulls.
select region, grouping(region), count(*), sum(n) from sale where n < 0 group by grouping sets ((), region, ());
select count(*) from sale where n < 0 group by grouping sets (item, region);
select 1 from sale group by ();
select 1 from sale group by grouping sets ((), ());
select count(*) from sale group by rollup (region) having now() is null;
select * from (select region, sum(n) from sale group by rollup (region)) s where region is null order by 2;
select * from (select region, item, sum(n) from sale group by region, rollup (item)) s where region = 'west' order by 2;
select region from sale where region = 'east' group by rollup (region) order by region;
select count(*) from sale left join (select region from sale group by grouping sets (region, region)) s using (region);
select id, (select count(*) from sale i where i.n = o.n group by grouping sets ((), ()) limit 1) from sale o order by 1;

create view totals as select region, grouping(region, item) g, sum(n) from sale group by distinct grouping sets (region, (), cube ((region, item), n));
alter table sale rename item to article;
select pg_get_viewdef('totals', true);
select count(*), sum(g), sum(sum) from totals;

select n from sale where id = 1 group by id, rollup (region);
select n from sale group by rollup (id);
select grouping(n) from sale group by region;
select grouping(n) from sale;
select 1 from sale where grouping(n) = 0 group by n;
select sum(grouping(n)) from sale group by n;
select 1 from sale group by () for update;
select 1 from sale group by cube (n, n, n, n, n, n, n, n, n, n, n, n, n);
-- only code
select 1 from sale group by cube (n, n, n, n, n, n, n), cube (n, n, n, n, n, n);
