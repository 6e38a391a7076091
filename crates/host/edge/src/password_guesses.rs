//! Limits the guesses at the password of one route.
//!
//! Each route has its own counts, so guesses at one tenant's route cost another tenant nothing. A client that is over a
//! limit is refused even with the right password: otherwise it could go on guessing.

use holdfast_os::ClientAddress;
use std::collections::{BTreeMap, BTreeSet};

/// The time after which the counts start again.
pub const GUESS_WINDOW_MS: u64 = 60_000;
/// Wrong passwords of one address in a window.
const CLIENT_GUESSES_MAX: u32 = 10;
/// Wrong passwords of all addresses in a window. After them, only known clients may try.
const ROUTE_GUESSES_MAX: u32 = 1000;
/// Addresses that a route remembers for having given the right password.
const KNOWN_CLIENTS_MAX: usize = 1024;

/// What a request has offered as the password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guess {
    Right,
    /// A wrong one, with its hash.
    Wrong([u8; 32]),
}

/// What becomes of a request that has offered a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    Admitted,
    Refused,
    /// There were too many wrong passwords. The client does not learn whether this one is right.
    Limited,
}

/// The recent guesses at one route.
#[derive(Debug, Default)]
pub struct Guesses {
    /// The number of the present window.
    window: u64,
    total_failures: u32,
    /// It has at most [`ROUTE_GUESSES_MAX`] entries besides those of known clients.
    failures: BTreeMap<ClientAddress, Failures>,
    known_clients: BTreeSet<ClientAddress>,
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    /// The hash of the last wrong password.
    last: [u8; 32],
}

impl Guesses {
    /// Counts a guess, and decides whether its client is admitted. `now_ms` comes from a monotonic clock.
    pub fn judge(&mut self, client: ClientAddress, guess: Guess, now_ms: u64) -> Ruling {
        let window = now_ms / GUESS_WINDOW_MS;
        if window > self.window {
            self.window = window;
            self.total_failures = 0;
            self.failures.clear();
        }

        // The limit of the route does not apply to clients that have given the right password before.
        let is_client_over_limit =
            self.failures.get(&client).is_some_and(|failures| failures.count >= CLIENT_GUESSES_MAX);
        let is_route_over_limit =
            self.total_failures >= ROUTE_GUESSES_MAX && !self.known_clients.contains(&client);
        if is_client_over_limit || is_route_over_limit {
            return Ruling::Limited;
        }

        match guess {
            Guess::Right => {
                // Remember the client. If the list is full, forget another one.
                if self.known_clients.len() >= KNOWN_CLIENTS_MAX && !self.known_clients.contains(&client) {
                    self.known_clients.pop_first();
                }
                self.known_clients.insert(client);
                Ruling::Admitted
            }
            Guess::Wrong(hash) => {
                // A repeated guess counts once: after the password has changed, a browser sends the old one for each
                // image of a page.
                let failures = self.failures.entry(client).or_default();
                let is_repeated = failures.count > 0 && failures.last == hash;
                if !is_repeated {
                    failures.count += 1;
                    failures.last = hash;
                    self.total_failures = self.total_failures.saturating_add(1);
                }
                Ruling::Refused
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{IpAddr, Ipv4Addr};

    fn client(number: u32) -> ClientAddress {
        IpAddr::V4(Ipv4Addr::from_bits(number)).into()
    }

    #[test]
    fn client_waits_for_the_next_window_after_its_guesses() {
        let mut guesses = Guesses::default();
        for number in 0..CLIENT_GUESSES_MAX as u8 {
            // A repeated guess counts once.
            for _ in 0..2 {
                assert_ne!(guesses.judge(client(1), Guess::Wrong([number; 32]), 1), Ruling::Admitted);
            }
            let expected =
                if u32::from(number) + 1 < CLIENT_GUESSES_MAX { Ruling::Admitted } else { Ruling::Limited };
            assert_eq!(guesses.judge(client(1), Guess::Right, 1), expected);
        }
        assert_eq!(guesses.judge(client(2), Guess::Right, 1), Ruling::Admitted);
        assert_eq!(guesses.judge(client(1), Guess::Right, GUESS_WINDOW_MS), Ruling::Admitted);
    }

    #[test]
    fn many_addresses_lock_out_no_known_client() {
        let mut guesses = Guesses::default();
        assert_eq!(guesses.judge(client(0), Guess::Right, 1), Ruling::Admitted);
        for number in 1..=2 * ROUTE_GUESSES_MAX {
            let expected = if number <= ROUTE_GUESSES_MAX { Ruling::Refused } else { Ruling::Limited };
            assert_eq!(guesses.judge(client(number), Guess::Wrong([1; 32]), 1), expected);
        }
        assert_eq!(guesses.failures.len(), ROUTE_GUESSES_MAX as usize);
        assert_eq!(guesses.judge(client(0), Guess::Right, 1), Ruling::Admitted);
    }
}
