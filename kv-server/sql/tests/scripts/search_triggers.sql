create table t (id int primary key, gone int, language regconfig, title varchar(20), body text, fixed tsvector, chosen tsvector);
alter table t drop gone; create index on t using gin (fixed);
create trigger a before insert or update on t for each row execute function tsvector_update_trigger(fixed, 'pg_catalog.english', title, body);
create trigger b before insert or update on t for each row execute function tsvector_update_trigger_column(chosen, language, body);
select pg_get_triggerdef(oid) from pg_trigger order by tgname;
insert into t values (1, 'simple', 'The boats', 'are sailing'), (2, 'english', null, 'Red boats') returning fixed, chosen;
insert into t values (3, null);
update t set title = null, fixed = 'x', chosen = 'kept' where id = 1 returning fixed, chosen;
select id from t where fixed @@ 'boat';
create extension unaccent; create extension pg_trgm;
create function plain(text) returns text language sql immutable strict as $$select public.unaccent('public.unaccent', $1)$$;
create index on t using gin (plain(body) gin_trgm_ops);
update t set body = 'Crème brûlée' where id = 2; analyze t;
select id from t where plain(body) ilike plain('%brulé%');
create function similarity(int) returns int language sql as 'select 7'; select similarity(1), similarity('a', 'a');
create extension citext; create domain mail as citext check (value like '%@%'); select 'A@b'::mail = 'a@B';
-- only code
drop extension citext cascade;
select to_regtype('mail');
