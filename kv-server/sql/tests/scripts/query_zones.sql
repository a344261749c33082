select * from pg_timezone_names where name in ('Asia/Kolkata', 'UTC', 'Pacific/Honolulu') order by 1;
