-- Reads every table for the planner, after an upgrade. If the function of an index fails, the upgrade goes on without the
-- statistics of that table, as the old version did.
\ir maintain.sql

create procedure pg_temp.gather(relation regclass) language plpgsql as $$
begin
    call pg_temp.maintain('analyze', relation);
exception when syntax_error_or_access_rule_violation or invalid_schema_name or plpgsql_error or data_exception then
    null;
end
$$;

select format('call pg_temp.gather(%s)', oid) from pg_class where relkind in ('r', 'm', 'p') and relpersistence <> 't' \gexec
