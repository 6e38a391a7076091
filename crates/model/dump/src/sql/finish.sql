analyze;

-- A forced policy would hide rows even from the owner of its table. The rollback forces it again.
begin;
select format('alter table %s no force row level security', oid::regclass) from pg_class where relforcerowsecurity \gexec
select to_json(array(
    select json_build_object('schema', schema, 'name', name, 'rows', pg_temp.rows_of(oid, ''))
    from app_tables order by schema, name
));
rollback;
