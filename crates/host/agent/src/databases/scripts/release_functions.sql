-- Undoes confine_functions.sql, after pg_upgrade.
update pg_proc set prosecdef = false, proconfig = nullif(array_remove(proconfig, 'holdfast.confined=on'), '{}')
where 'holdfast.confined=on' = any (proconfig);
