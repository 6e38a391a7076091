//! Incidents with real programs: what a channel hears when an app breaks, and that it hears nothing otherwise.
//!
//! An incident opens and ends only after fixed times, so these tests wait for minutes and use little CPU.

mod apps;
mod installation;

mod lifecycle;
mod ordinary_life;
mod twelve_faults;
