//! The issuer against Debian's `pebble`, and the reader against certificates of `rcgen` and `openssl`.

mod front;
mod world;

mod failures;
mod orders;
mod renewals;
mod uploads;
