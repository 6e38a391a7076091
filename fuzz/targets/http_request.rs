//! The checks of a request's head at the edge: what they accept has one valid authority and one framing, and a
//! normalized path has nothing left that an app would read in another way.
#![no_main]

use hyper::{Request, header};
use libfuzzer_sys::fuzz_target;

/// The checks themselves, which are private to the edge.
#[path = "../../crates/host/edge/src/http"]
mod edge {
    pub mod request_validation;
}
use edge::request_validation::{check, normalized, split_authority};

/// Reads `METHOD TARGET`, then a header from each line.
fn parse(text: &str) -> Option<Request<()>> {
    let mut lines = text.lines();
    let (method, target) = lines.next()?.split_once(' ')?;
    let headers = lines.take(100).map_while(|line| line.split_once(": "));
    let request = Request::builder().method(method).uri(target);
    headers.fold(request, |request, (name, value)| request.header(name, value)).body(()).ok()
}

fuzz_target!(|text: &str| {
    let Some((head, ())) = parse(text).map(Request::into_parts) else { return };
    let Ok(authority) = check(&head, text.as_bytes()) else { return };
    assert!(
        head.headers
            .get_all(header::HOST)
            .iter()
            .all(|host| host.as_bytes().eq_ignore_ascii_case(authority.as_bytes()))
    );
    assert!(
        !(head.headers.contains_key(header::TRANSFER_ENCODING)
            && head.headers.contains_key(header::CONTENT_LENGTH))
    );
    if split_authority(authority).is_ok() {
        assert!(authority.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte)));
    }
    let path = normalized(head.uri.path());
    assert!(path.split('/').all(|segment| segment != "." && segment != ".."));
    assert!(!path.contains("//") && !path.contains(['\\', ';']));
});
