//! See the library.

use holdfast_guest::{init, shim, tools};

fn main() {
    let words: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let code = match words[..] {
        ["/init", ..] => init::run().map(|never| match never {}),
        [_, "shim"] => shim::run(),
        _ => tools::run(&words[1..]),
    };
    std::process::exit(code.unwrap_or_else(|error| {
        eprintln!("{error}");
        tools::FAILED
    }))
}
