//! Tests the issuer against Debian's `pebble`, and the parser against `rcgen` and `openssl` certificates.

mod fake_host;
mod fault_proxy;

mod failures;
mod orders;
mod renewals;
mod uploads;
