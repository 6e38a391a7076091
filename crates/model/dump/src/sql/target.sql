select json_build_object(
    'roles', array(select rolname from pg_roles),
    'extensions', (
        select json_object_agg(name, json_build_object('is_trusted', trusted or not superuser, 'requires', coalesce(requires, '{}')))
        from pg_available_extensions join pg_available_extension_versions using (name) where version = default_version
    )
);
