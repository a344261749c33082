-- The type of the parent's column decides which parent a child has.
create extension citext;
create table p (k varchar(5) primary key); insert into p values ('a'), ('a ');
create table gone (k char(5) references p on delete cascade); create table nulled (k char(5) references p on delete set null on update set null); create table kept (k char(5) references p); insert into gone values ('a'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a'::char(5))::varchar(5); select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k text primary key); insert into p values ('a'), ('a ');
create table gone (k char(5) references p on delete cascade); create table nulled (k char(5) references p on delete set null on update set null); create table kept (k char(5) references p); insert into gone values ('a'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a'::char(5))::text; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k char(5) primary key); insert into p values ('a'), ('b');
create table gone (k varchar(5) references p on delete cascade); create table nulled (k varchar(5) references p on delete set null on update set null); create table kept (k varchar(5) references p); insert into gone values ('a '); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a '::varchar(5))::char(5); select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k name primary key); insert into p values ('a'), ('a ');
create table gone (k char(5) references p on delete cascade); create table nulled (k char(5) references p on delete set null on update set null); create table kept (k char(5) references p); insert into gone values ('a'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a'::char(5))::name; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k varchar primary key); insert into p values ('a'), ('A');
create table gone (k citext references p on delete cascade); create table nulled (k citext references p on delete set null on update set null); create table kept (k citext references p); insert into gone values ('a'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a'::citext)::varchar; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k text primary key); insert into p values ('a'), ('A');
create table gone (k citext references p on delete cascade); create table nulled (k citext references p on delete set null on update set null); create table kept (k citext references p); insert into gone values ('a'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('a'::citext)::text; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k float4 primary key); insert into p values (0.1), (0.2);
create table gone (k numeric references p on delete cascade); create table nulled (k numeric references p on delete set null on update set null); create table kept (k numeric references p); insert into gone values (0.1); insert into nulled table gone; insert into kept table gone;
delete from p where k <> (0.1::numeric)::float4; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k float8 primary key); insert into p values (0.5), (0.1);
create table gone (k float4 references p on delete cascade); create table nulled (k float4 references p on delete set null on update set null); create table kept (k float4 references p); insert into gone values (0.5); insert into nulled table gone; insert into kept table gone;
delete from p where k <> (0.5::float4)::float8; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k numeric primary key); insert into p values (1), (1.4);
create table gone (k int references p on delete cascade); create table nulled (k int references p on delete set null on update set null); create table kept (k int references p); insert into gone values (1); insert into nulled table gone; insert into kept table gone;
delete from p where k <> (1::int)::numeric; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k timestamp primary key); insert into p values ('2024-01-01'), ('2024-01-01 01:00');
create table gone (k date references p on delete cascade); create table nulled (k date references p on delete set null on update set null); create table kept (k date references p); insert into gone values ('2024-01-01'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('2024-01-01'::date)::timestamp; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k int2 primary key); insert into p values (1), (2);
create table gone (k int8 references p on delete cascade); create table nulled (k int8 references p on delete set null on update set null); create table kept (k int8 references p); insert into gone values (1); insert into nulled table gone; insert into kept table gone;
delete from p where k <> (1::int8)::int2; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k inet primary key); insert into p values ('10.0.0.0/8'), ('10.0.0.1/8');
create table gone (k cidr references p on delete cascade); create table nulled (k cidr references p on delete set null on update set null); create table kept (k cidr references p); insert into gone values ('10.0.0.0/8'); insert into nulled table gone; insert into kept table gone;
delete from p where k <> ('10.0.0.0/8'::cidr)::inet; select (select count(*) from gone), count(k) from nulled;
-- only code
delete from p;
delete from kept; delete from p; select (select count(*) from gone), count(k) from nulled; drop table p, gone, nulled, kept;
create table p (k text primary key); create table c (k citext references p); insert into p values ('a'); insert into c values ('a');
-- only code
update c set k = 'A';
