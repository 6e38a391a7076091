//! Finds an error of a known type among the causes of another.

use std::{error::Error, io};

/// The first error of this type in a chain of causes, also inside an [`io::Error`], whose `source` skips its content.
pub fn find_cause<'a, T: Error + 'static>(mut error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    loop {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        error = match error.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref()?,
            None => error.source()?,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cause_inside_nested_io_errors() {
        let nested = io::Error::other(io::Error::new(io::ErrorKind::InvalidData, std::fmt::Error));
        assert_eq!(find_cause(&nested), Some(&std::fmt::Error));
        assert_eq!(find_cause::<std::fmt::Error>(&io::Error::other("text")), None);
    }
}
