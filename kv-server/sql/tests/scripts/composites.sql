create type mood as enum ('calm', 'rough');
create domain depth as numeric(4, 1) check (value > 0);
create type spot as (name varchar(8), depth depth, sea mood);
create type leg as (start spot, stops spot[], day date);
select row('bay', 1.25, 'calm')::spot::text, '("a ""b\"",,)'::spot::text, ('(x,2,rough)'::spot).*;
select '(x,2)'::spot;
select '(x,2,calm,)'::spot;
select '(x,2,calm) y'::spot;
-- only code
select row('x', 1)::spot;
select row('x', -1, null)::spot;
-- only code
select '(,"{""(x,-1,)""}",)'::leg;
create table trip (id int primary key, leg leg unique);
insert into trip values (1, (('bay', 3, 'calm'), array[row('reef', 1, 'rough')]::spot[], '2024-05-01'));
insert into trip (id, leg.start.name, leg.day) values (2, 'pier', '2024-05-02');
insert into trip (id, leg.day) select 3, '2024-05-03';
insert into trip select 4, leg from trip where id = 3;
update trip set leg.stops[1].depth = 9.99, leg.start.sea = 'rough' where id < 3;
update trip set leg.start.depth = 0;
copy trip from stdin;
5	("(x,0,)",,)
\.
copy (table trip order by id) to stdout;
select id, (leg).start.name, (leg).stops[1].depth, (leg).start is null, to_json(leg) from trip order by leg;
select id from trip where leg = row(null, null, '2024-05-03')::leg;
select s.*, pg_typeof(s) from trip, unnest((leg).stops) s order by id;
select (leg).nothing from trip;
select * from spot;
prepare named (spot) as select ($1).name;
execute named ('(cove,1,calm)');

select * from json_populate_record(null::spot, '{"name": "x", "depth": 1.55, "other": 1}');
select jsonb_populate_record(leg, '{"start": {"name": "new"}, "stops": [{"sea": "calm"}, "(y,1,)"]}')::text from trip where id = 1;
select * from jsonb_populate_recordset(null::spot, '[{"name": "a"}, {"depth": "2"}]') with ordinality;
select to_json(u) from unnest(array[null::spot]) u;
select * from jsonb_populate_recordset(null::spot, '[{"depth": 0}]');
select json_populate_record(null::spot, '[]');

-- Stored values, indexes and views follow a change of the fields.
create view starts as select id, (leg).start.name from trip;
create view spots as select ((leg).start).* from trip;
create index on trip (((leg).start.name));
alter type spot rename attribute name to title;
alter type spot add attribute wind int;
select * from spots order by 1;
-- only code
alter type spot drop attribute depth;
drop view spots;
alter type spot drop attribute depth;
select to_json(leg) from trip where (leg).start.title = 'bay';
select * from starts order by id;
alter type spot alter attribute wind type text;
alter type spot add attribute around leg;

-- A table's row type.
create table boat (id int, name text);
insert into boat values (1, 'Swift');
create table logbook as select b as entry, array[b] as entries from boat b;
alter table boat add column crew int;
select entry::text, entries::text, (entry).crew, pg_typeof(entries) from logbook;
insert into boat select (entry).* from logbook;
select count(*) from boat join logbook on boat = entry;
-- only code
drop table boat;
create type boat as (a int);
create temp table near (x int);
select row(1)::near::text, pg_typeof(array[null::near]);
select typname, typtype, typcategory, relkind, typarray::regtype from pg_type join pg_class c on c.oid = typrelid
    where typname in ('boat', 'spot') and reltype = pg_type.oid order by 1;
-- only code
drop type spot cascade;
select leg::text from trip order by id;
