-- Prepares a copy for pg_upgrade, which loads the schema as the superuser, and may evaluate parts of it. So the functions of
-- other roles run as their owners until release_functions.sql undoes this. The setting marks the ones that were changed.
update pg_proc set prosecdef = true, proconfig = array_append(proconfig, 'holdfast.confined=on')
where not prosecdef and prokind = 'f' and proowner not in (select oid from pg_roles where rolsuper);

-- The check of a domain must not call what has an effect and cannot be confined in that way.
do $$
declare
    unsafe record;
begin
    select pg_type.oid::regtype as domain, pg_proc.oid::regproc as function into unsafe
    from pg_constraint
    join pg_type on pg_type.oid = contypid
    cross join regexp_matches(conbin::text, 'funcid (\d+)', 'g') as call (id)
    join pg_proc on pg_proc.oid = call.id[1]::oid
    where typowner not in (select oid from pg_roles where rolsuper) and case
        when proowner in (select oid from pg_roles where rolsuper) then provolatile = 'v' or proname ~ '_to_xml'
        else pronargdefaults > 0
    end;

    if found then
        raise exception 'the check of the domain % calls %, which an upgrade cannot run safely; drop that check, and add it again after the upgrade',
            unsafe.domain, unsafe.function;
    end if;
end
$$;
