-- The state of a primary and of its standby, whose name the agent fills in. `Sample::take` in pair/primary.rs names the columns.
select (pg_current_wal_flush_lsn() - '0/0')::int8,
    (select count(*) from pg_stat_get_activity(null)
        where wait_event_type = 'IO' and (wait_event ~* '^wal(init)?(sync|write)$' or pid = slot.active_pid)),
    (current_setting('synchronous_standby_names') = :standby)::int::int8,
    (current_setting('synchronous_standby_names') <> '')::int::int8,
    (slot.slot_name is not null)::int::int8,
    (slot.wal_status = 'lost')::int::int8,
    (select count(*) from pg_replication_slots where slot_name ~ '^standby_[0-9a-f]{32}$' and slot_name <> :standby),
    (sender.sync_state = 'sync')::int::int8,
    (sender.flush_lsn - '0/0')::int8,
    (sender.replay_lsn - '0/0')::int8,
    (extract(epoch from sender.reply_time) * 1000000)::int8,
    (select count(*) from pg_replication_slots
        where slot_type = 'logical' and not temporary and wal_status is distinct from 'lost')
from (select) one
left join pg_replication_slots slot on slot.slot_name = :standby
left join pg_stat_replication sender on sender.pid = slot.active_pid and sender.application_name = :standby
