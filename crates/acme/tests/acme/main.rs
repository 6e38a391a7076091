//! The issuer against Debian's `pebble`, and the reader against certificates of `rcgen` and `openssl`.

mod fake_host;
mod fault_proxy;

mod failures;
mod orders;
mod renewals;
mod uploads;
