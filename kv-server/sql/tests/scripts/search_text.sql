set client_min_messages = warning; set default_text_search_config = english;
show default_text_search_config;
select 'b:3,1A,3c a ''x y'':2 it\''s b:20000'::tsvector, ''::tsvector, '!a:*Ab & (b | c) <2> (d <-> e) | !!f'::tsquery, ''::tsquery;
select 'a:0'::tsvector;
select 'a &'::tsquery;
select 'a b'::tsquery;
select 'a <20000> b'::tsquery;
select repeat('x', 3000)::tsvector;
select * from ts_debug('The well-known cafés of e2e-tests: jo@ex.org, https://ex.org:80/a?b=1 <p class="x">-1.5e3 v1.2.3 &lt; /etc/a.conf 4.5.6');
select to_tsvector('Sailors were sailing generously under internal skies'), to_tsvector('simple', 'The Boats'), length(to_tsvector(repeat('x', 3000)));
select to_tsquery('boats:* <-> the <-> !harbours:B'), plainto_tsquery('the red boats'), phraseto_tsquery('boats in the harbour');
select websearch_to_tsquery('"red boats" or ships -sunk'), websearch_to_tsquery('-'), 'red boats' @@ 'boat', 'red boats'::text @@ 'red'::tsquery;
select q, 'a:1 b:2A c:4 d'::tsvector @@ q, ts_rank('a:1,7 b:2A c:4 d', q), ts_rank_cd('{0.2,0.3,0.5,0.9}', 'a:1,7 b:2A c:4 d', q, 5), querytree(q), numnode(q)
from unnest('{a<->b,b<->a,a<->!c,!a<->b,(a|b)<2>c,c<->d,b:B,d:A,a&c,a|x,!x}'::tsquery[]) q order by q;
select setweight(v, 'b'), setweight(v, 'A', '{c,NULL}'), strip(v), ts_delete(v, 'a'), ts_filter(v, '{a}'), v || v, tsvector_to_array(v) from (values ('a:1 b:2A,3 c:4 d'::tsvector)) t (v);
select * from unnest('a:1,2B c'::tsvector);
select * from unnest(null::tsvector);
select array_to_tsvector('{b,a,b}'), 'a'::tsquery && 'b' || !!'c', tsquery_phrase('a', 'b', 3), 'a'::tsquery <-> '', 'a&b'::tsquery @> 'b', 'a:A'::tsquery = 'a';
select ts_headline(d, q), ts_headline(d, q, 'MaxWords=4, MinWords=2, StartSel="[ ", StopSel='']'''), ts_headline(d, q, 'MaxFragments=2,MaxWords=3,MinWords=1'), ts_headline(d, q, 'HighlightAll=on')
from (values ('Seven <em>boats</em> left the quiet harbour before dawn, and only one small boat came home', to_tsquery('boat'))) t (d, q);
select ts_headline('a', 'a'::tsquery, 'MaxWords=2');
select to_tsvector(j), to_tsvector(j::jsonb), json_to_tsvector(j, '["key", "numeric"]'), jsonb_to_tsvector('simple', j::jsonb, '"all"'), ts_headline(j, 'boat'::tsquery), ts_headline(j::jsonb, 'boat'::tsquery)
from (values ('{"name": "red boats", "b": [1.5, true, null, "the", "sails"]}'::json)) t (j);
select 'pg_catalog.English'::regconfig, get_current_ts_config(), ts_lexize('english_stem', 'Flies'), ts_lexize('english_stem', 'the');
select 'klingon'::regconfig;
select count(*), count(distinct mapdict) from pg_ts_config_map join pg_ts_config c on c.oid = mapcfg where cfgname = 'english';
create table docs (id int primary key, language regconfig default 'english', body text, words tsvector generated always as (to_tsvector(language, body)) stored, q tsquery unique);
insert into docs (id, body, q) values (1, 'Red boats', 'red'), (2, null, 'a & b');
create index on docs using gin (to_tsvector(body));
select * from docs where words @@ q or q = 'a:* & b' order by words;
set default_text_search_config = 'simple'; select to_tsvector('The boats');
