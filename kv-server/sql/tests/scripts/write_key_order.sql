-- Checks and actions fire level by level, and for each row in the order of their constraints.
create table org (id int primary key);
create table project (id int primary key, org int references org on delete cascade);
create table invoice (org int references org on delete restrict, project int references project on delete cascade);
insert into org values (1), (2); insert into project values (1, 1), (2, 2); insert into invoice values (2, 2);
delete from org;
alter table invoice drop constraint invoice_org_fkey, add foreign key (org) references org;
delete from org;
alter table invoice alter constraint invoice_org_fkey deferrable initially deferred;
delete from org;
drop table invoice;
create table doc (owner int not null references project on delete set null, org int references org on delete cascade);
insert into org values (1), (2); insert into project values (1, 1), (2, 2); insert into doc values (1, 1), (2, 1);
delete from org;
drop table doc;

-- The event of an earlier row goes first, whichever constraint is older.
create table pair (a int references org on delete cascade, b int references org on delete restrict);
insert into org values (1), (2), (3); insert into pair values (3, 2);
delete from org;
update pair set a = 2, b = 3;
delete from org;
drop table pair;
create table pair (a int references org on delete cascade, b int not null references org on delete set null);
insert into org values (1), (2), (3); insert into pair values (3, 2);
delete from org;
update pair set a = 2, b = 2;
delete from org;
drop table pair;

-- Triggers take their places among them by name.
create table log (n serial, entry text);
create table note (id int primary key, org int references org on delete cascade);
create function tell() returns trigger language plpgsql as $$ begin
    insert into log (entry) values (concat_ws(' ', tg_name, old, (select count(*) from project), (select count(*) from note))); return old; end $$;
create trigger on_project after delete on project for each row execute function tell();
create trigger on_note after delete on note for each row execute function tell();
create trigger after_notes after delete on note execute function tell();
insert into org values (1), (2), (3); insert into project values (1, 3), (2, 2), (3, 1); insert into note values (1, 2), (2, 1);
begin; delete from org; select entry from log order by n; rollback;
create trigger "Early" after delete on org for each row execute function tell();
create trigger late after delete on org for each row execute function tell();
delete from org; select entry from log order by n;
drop table note; drop trigger on_project on project; drop trigger "Early" on org; drop trigger late on org; delete from log;

-- A cascade that follows a trigger with a transition table counts as another statement.
create table tree (id int primary key, up int references tree on delete cascade);
create function list() returns trigger language plpgsql as $$ begin
    insert into log (entry) select array_agg(id order by id) from gone; return null; end $$;
create trigger list after delete on tree referencing old table as gone for each row execute function list();
insert into tree values (1, null), (2, 1), (3, 2);
delete from tree where id = 1; select entry from log order by n;

-- Deferred triggers and deferred checks share one order.
create table late (org int references org deferrable initially deferred);
create function supply() returns trigger language plpgsql as $$ begin insert into org values (new.org); return null; end $$;
create constraint trigger supply after insert on late deferrable initially deferred for each row execute function supply();
insert into late values (7);
alter trigger supply on late rename to "First";
insert into late values (7);

-- Only the last version of a row is checked.
create table two (a int, b int, primary key (a, b));
create table half (a int, b int, n int, foreign key (a, b) references two match full deferrable initially deferred);
insert into two values (1, 1);
begin; insert into half values (1, null); update half set b = 1; commit;
begin; insert into half values (1, null); delete from half where b is null; commit;
begin; insert into half values (1, null); update half set n = 1; commit;
begin; insert into half values (2, 2); savepoint s; update half set a = 1, b = 1; rollback to s; commit;
begin; insert into half values (1, 1); drop table half;
rollback;

-- Children are compared in the type of the parent.
create table padded (k char(4) primary key);
create table loose (k text references padded, c varchar(5) references padded on delete cascade on update cascade);
insert into padded values ('ab'), ('cd'), ('ef'); insert into loose values ('ab ', null), (null, 'cd '), (null, 'ef  ');
delete from padded;
delete from padded where k = 'ab';
update padded set k = 'xy' where k = 'cd';
delete from padded where k > 'ab'; select * from loose;
create table rounded (k real primary key);
create table exact (k numeric references rounded, i int references rounded on delete set null);
insert into rounded values (0.1), (16777216); insert into exact values (0.1, 16777217);
delete from rounded where k < 1;
delete from rounded where k > 1; select * from exact;
-- So a change that the parent's type cannot show needs no parent.
create table orphan (k text, n numeric, i int); insert into orphan values ('zz', 0.3, 33554432);
alter table orphan add foreign key (k) references padded not valid, add foreign key (n) references rounded not valid, add foreign key (i) references rounded not valid;
update orphan set k = 'zz ', n = 0.30000000001, i = 33554433;
update orphan set k = ' zz';
update orphan set n = 0.31;
update orphan set i = 33554440;

-- Only an index to which a foreign key could refer makes an update conflict with a new child.
create table account (id int primary key, email text, nick text, is_active bool);
create unique index on account (lower(email));
create unique index on account (nick) where is_active;
create table post (account int references account);
insert into account values (1, 'a', 'a', true);
begin; insert into post values (1);
-- session b
update account set email = 'b', nick = 'b';
begin; update account set email = 'c', is_active = false;
-- session a
insert into post values (1); commit;
-- session b
commit;

-- At REPEATABLE READ, changes of other objects are no conflict.
create table other (a int); create materialized view copied as select * from other;
-- session a
begin isolation level repeatable read; select count(*) from post;
-- session b
truncate other; refresh materialized view copied; create table newer (a int); insert into post values (1);
-- session a
insert into org values (8); insert into project values (8, 8); delete from org where id = 8;
create temp table scratch (a int primary key); create table own as select * from post; insert into scratch values (1);
select count(*), (select count(*) from own) as own, (select count(*) from project) as projects from post;
commit;

-- The parameters of a statement choose its partial index.
create table part (a int, k int); create unique index on part (a) where k = 1;
prepare put as insert into part values ($1, 1) on conflict (a) where k = $2 do nothing;
execute put(1, 1);
execute put(1, 1);
execute put(1, 2);
execute put(1, null);
prepare put_none as insert into part select 1, 1 where false on conflict (a) where k = $1 + 1 do update set a = 2;
execute put_none(0);
execute put_none(1);
create table flagged (a int, is_live bool); create unique index on flagged (a) where is_live;
prepare flag as insert into flagged values (1, true), (1, true) on conflict (a) where is_live = $1 do nothing;
execute flag(true);
execute flag(false);
