create table person (id int primary key, name varchar(5) not null, tags text[]);
insert into person values (1, 'ann', '{a,b}'), (2, 'bob', null), (3, 'cy', '{}');
create domain positive as int check (value > 0);

-- Variables, scopes and conversions.
do $$ <<top>> declare a int := 1; b constant numeric(4, 1) default 2.26; c person.name%type = 12345; begin
  declare a text := a + 1; d alias for top.a; begin d := '7'::text; raise notice '% % % % 100%%', a, top.a, b, c; end; c := c || 'x'; end $$;
do 'declare p positive := 1; begin p := p - 1; end';
do 'declare n int not null := 1; begin n := null; end';
do 'declare n int := 2147483645; begin loop n := n + 1; end loop; end';
do 'declare n int; begin for i in reverse 2..0 loop n := 6 / i; end loop; end';
do $$ declare p person%rowtype; r record; all_of person[]; a int[]; begin p.id := 9; p.tags[1] := 'x'; p.tags[3] := 'z'; all_of[1] := p; all_of[1].name
  := 'eve'; r := p; r.id := 10; a[1] := 4; a[1] := a[1] + 1; raise notice '% % % % %', p, r, all_of, a, to_jsonb(r.*); insert into person select (all_of[1]).*; end $$;
do 'declare r record; begin raise notice ''%'', r.a; end';
do 'declare r record; begin select 1 as a into r; r.b := 1; end';
do 'declare id int := 1; begin perform from person where id = 1; end';
do '#variable_conflict use_variable declare id int := 1; begin raise notice ''%'', (select count(*) from person where id = 1); end';

-- Control structures.
do $$ declare t text := ''; x text; begin <<rows>> for i in reverse 9..1 by 2 loop for j in 1..3 loop continue rows when j = 3; exit rows when i = 3; t := t || i
  || j || ' '; end loop; end loop rows; foreach x in array array['p', null] loop case x when 'p', 'q' then t := t || 'P'; else t := t || '?'; end case; end
  loop; while length(t) < 22 loop if null then exit; elsif found then t := t || '.'; else exit; end if; end loop; raise notice '%', t; case when false then end case; end $$;
create function fib(n int) returns bigint language plpgsql immutable as 'begin if n < 2 then return n; end if; return fib(n - 1) + fib(n - 2); end';
select fib(12);
create function lost() returns int language plpgsql as 'begin end';
select lost();
create function listing(least_id int) returns table (n int, who text) language plpgsql as $$ begin n := 0; return next; return query select id, name::text from person
  where id >= least_id order by id; get diagnostics n = row_count; return next; return query execute 'select $1, $2' using 5, 'x'; return; return next; end $$;
select * from listing(3);
create function misfit() returns table (who text) language plpgsql as 'begin return query select id from person; end';
select misfit();

-- Statements.
do $$ declare n bigint; t text; r record; begin select id, name into n, t from person where id = 99; raise notice '% % %', found, n, t; update person set name = upper(name)
  where id < 3; get diagnostics n = row_count; raise notice '% %', found, n; delete from person where id = 9 returning * into r; raise notice '%', r.name; execute
  format('select max(%I) from person where id < $1', 'name') into strict t using 3; create temp table copied as select t as v; perform from copied where v = 'BOB'; raise
  notice '%', found; for n, t in execute 'select id, name from person order by 1' loop end loop; raise notice '% %', n, t; end $$;
do 'declare n int; begin select id into strict n from person; end';
do '#print_strict_params on declare n int := 50; begin select id into strict n from person where id = n; end';
do 'declare n int; begin update person set id = id returning id into n; end';
do 'begin select 1; end';
do 'begin create type mood as enum (''ok''); create type mood as enum (''ok''); exception when duplicate_object then raise notice ''%'', to_regtype(''mood''); end';

-- Exceptions undo writes, but not assignments.
create function fails() returns void language plpgsql as $$ begin
  insert into person values (1, 'dup'); end $$;
do $$ declare n int := 0; a text; b text; c text; begin insert into person values (4, 'dee'); begin n := 1; insert into person values
  (5, 'eli'); perform fails(); exception when no_data_found then n := -1; when integrity_constraint_violation then get stacked diagnostics a = constraint_name, b = pg_exception_detail,
  c = pg_exception_context; raise notice '% % % % %', n, sqlstate, a, b, c; end; end $$;
select id from person order by id;
do $$ begin begin raise sqlstate 'AB123' using message = 'm', detail = 'd', constraint = 'k'; exception when sqlstate 'AB000' then raise warning '%', sqlerrm; raise; end; end $$;
do 'begin raise info ''i''; raise debug ''d''; raise unique_violation; end';
do 'begin assert 1 > 2, ''no''; exception when others then null; end';
do 'begin raise; end';
do $$ begin raise sqlstate 'FL001'; end $$;

-- Cursors.
do $$ declare c cursor (low int, high int) for select id from person where id between low and high order by id; s refcursor; n int; begin for r in c(high := 3, low := 2)
  loop raise notice '%', r; end loop; open s scroll for select id from person order by id; fetch last from s into n; move backward 2 in s; fetch prior from s into n; raise
  notice '% %', n, found; fetch relative -1 from s into n; raise notice '% %', n, found; close s; end $$;
do $$ declare c cursor for select * from person for update; begin for r in c loop update person set tags = array[r.name] where name = r.name; end loop; end $$;
create function people(c refcursor) returns refcursor language plpgsql as 'begin open c for select id, tags from person order by id; return c; end';
begin;
select people('mine');
fetch all from mine;
fetch backward 2 from mine;
savepoint s;
select people('other');
rollback to s;
fetch absolute 1 from mine;
fetch other;
rollback;

-- Faults that the compiler finds.
-- only code
do 'begin x := 1; end';
-- only code
do 'declare k constant int := 1; begin k := 2; end';
-- only code
do 'begin if false then select from where; end if; end';
-- only code
do 'begin exit; end';
-- only code
do 'begin raise notice ''% %'', 1; end';
-- only code
do 'begin return 1; end';
do 'begin exception when no_such_thing then end';

-- A subquery as a whole value.
do $$ declare n text := (select 1 where false); begin raise notice '% %', n, (select max(i) from generate_series(1, 3) i); n := (values (1), (2)); exception
  when cardinality_violation then perform (select 1 where false); raise notice 'too many, %', found; end $$;
create function built(n int, out a int[], out b text[], out c int[]) language plpgsql as $$ declare r record; begin for r in select generate_series(1, n) i loop declare d int[]; begin d := d || 1; d := d || 2; d := d || 3; a := a || 60 / (7 - r.i); b[r.i] := r.i; if r.i = 4 then b[3] := 'x'; a := array[cardinality(d)]; end if; c := array_append(c, coalesce(c[r.i - 1], 0) + a[1]); end; end loop; end $$;
select built(6);
select built(7);
select built(3);
do $$ declare a int[] := '{}'; begin for i in 1..9 loop a := a || 6 / (4 - i); end loop; exception when others then raise notice '%', a; end $$;

-- Variables keep the values of their fields when the routine changes their type.
create type moving as (a int, b int);
create table moved (one moving, many moving[]);
do $$ declare one moving := row(1, 2); many moving[] := array[one]; begin
  many[2] := row(3, 4); alter type moving drop attribute a, add attribute c text; insert into moved values (one, many); end $$;
select to_json(one), to_json(many) from moved;
create table moving_rows as select 1 a, 'x'::text b;
do $$ declare r moving_rows; begin select * into r from moving_rows; alter table moving_rows drop a; raise notice '% %', r.a, r.b; end $$;
