//! Tests of private parts, which `holdfast_domain::internals` opens.

mod answer_statistics;
mod request_cache;
mod schemas;
mod service_addresses;
mod visitor_shares;
