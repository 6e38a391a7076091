-- Rebuilds the indexes whose collation sorts by another version of glibc or ICU now. With the variable `all`, it rebuilds those of
-- all such collations. It is one transaction, so after a failure the earlier image still finds its own order.
\ir maintain.sql

create function pg_temp.rebuild(index regclass) returns text language plpgsql as $$
begin
    call pg_temp.maintain('reindex index', index);
    return format('Rebuilt the index %s for the collations of this image.', index);
exception when others then
    raise exception 'the index % of the database % must be rebuilt for the collations of this image, but: %',
        index, current_database(), sqlerrm
    using hint = 'With the earlier image, correct that or drop the index. '
        'A function that finds no name needs: ALTER FUNCTION … SET search_path = …';
end
$$;

begin;

with changed as (
    select oid from pg_collation
    where collversion is distinct from pg_collation_actual_version(oid) and collprovider in ('c', 'i')
        or :all and collversion is not null and collprovider <> 'b'
    union select 'default'::regcollation::oid from pg_database
    where datname = current_database() and datlocprovider <> 'b'
        and (datcollversion is distinct from pg_database_collation_actual_version(oid) or :all and datcollversion is not null)
)
select format('select pg_temp.rebuild(%s)', indexrelid)
from pg_index join pg_class on pg_class.oid = indexrelid
where relkind = 'i' and relpersistence <> 't' and indisvalid and (indcollation::oid[] && array(table changed) or indexrelid in (
    select objid from pg_depend where refclassid = 'pg_collation'::regclass and refobjid in (table changed)
)) \gexec

update pg_collation set collversion = pg_collation_actual_version(oid)
where collprovider in ('c', 'i') and collversion is distinct from pg_collation_actual_version(oid);
update pg_database set datcollversion = pg_database_collation_actual_version(oid)
where datname = current_database() and datcollversion is distinct from pg_database_collation_actual_version(oid);

commit;
