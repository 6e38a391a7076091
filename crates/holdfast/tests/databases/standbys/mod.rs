//! A database with a standby, on three hosts that each have a server and a client.

mod clients;
mod failover;
mod fixture;
mod histories;
mod planned_work;
mod random_faults;
mod traps;
