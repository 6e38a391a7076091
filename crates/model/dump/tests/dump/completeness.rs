//! Whether a dump is whole, and which databases it has.

use crate::{outline, try_outline};
use holdfast_dump::{Completeness, OutlineReader, Refusal};

/// A dump whose rows and functions look like the end of a dump.
const DUMP: &str = r#"--
-- PostgreSQL database dump
--

\restrict key

CREATE FUNCTION public.f() RETURNS text AS $_$ select $$;
-- PostgreSQL database dump complete
$$ $_$;
CREATE TABLE public."a;'" (note text DEFAULT E'it\'s;' /* a /* nested */ ; */);
CREATE RULE r AS ON INSERT TO t DO (NOTIFY a; NOTIFY b);
INSERT INTO public.notes VALUES ('a\', 'it''s;
-- PostgreSQL database dump complete
');
COPY public.notes (note) FROM stdin;
it's
\\.
-- PostgreSQL database dump complete
\.

--
-- PostgreSQL database dump complete
--

\unrestrict key

"#;

fn completeness(sql: &str) -> Result<Completeness, Refusal> {
    try_outline(sql, &[]).map(|outline| outline.completeness())
}

#[test]
fn dump_that_is_cut_before_its_trailer_is_refused() {
    let trailer_end = DUMP.rfind("complete").expect("the trailer") + "complete".len();
    for length in 0..trailer_end {
        assert!(completeness(&DUMP[..length]).is_err(), "{}", &DUMP[..length]);
    }

    assert_eq!(completeness(DUMP), Ok(Completeness::Proven));
    assert_eq!(completeness(&DUMP.replace('\n', "\r\n")), Ok(Completeness::Proven));
    assert_eq!(completeness(&format!("\u{feff}{DUMP}")), Ok(Completeness::Proven));
}

#[test]
fn whole_first_dump_does_not_prove_a_cut_second_one() {
    let both = DUMP.repeat(2);
    let first_word = DUMP.len() + DUMP.find("Postgre").expect("the header") + 1;
    for length in first_word..both.rfind("complete").expect("the trailer") {
        assert_ne!(completeness(&both[..length]), Ok(Completeness::Proven), "{}", &both[..length]);
    }
    assert_eq!(completeness(&both), Ok(Completeness::Proven));
}

#[test]
fn size_of_the_chunks_changes_nothing() {
    let mut reader = OutlineReader::new(Vec::new());
    for byte in DUMP.bytes() {
        reader.read(&[byte]).expect("it is text");
    }
    assert_eq!(format!("{:?}", reader.finish().expect("it is whole")), format!("{:?}", outline(DUMP)));
}

#[test]
fn script_without_marks_is_unproven_or_shows_its_cut() {
    let cases = [
        ("create table t (n int);", Ok(Completeness::Unknown)),
        ("select 1 \\gset", Ok(Completeness::Unknown)),
        ("copy t from stdin;\n1\n\\.", Ok(Completeness::Unknown)),
        ("copy t from stdin;\n1\n", Err(Refusal::OpenCopy)),
        ("copy t from stdin;", Err(Refusal::OpenCopy)),
        ("\\copy t from stdin\n1\n", Err(Refusal::OpenCopy)),
        ("delete from t", Err(Refusal::OpenStatement)),
        ("select 1; /* the rest", Err(Refusal::OpenStatement)),
        ("select 1;\n\0\0\0", Err(Refusal::ZeroByte { line: 2 })),
        ("-- nothing\n", Err(Refusal::Empty)),
    ];
    for (sql, expected) in cases {
        assert_eq!(completeness(sql), expected, "{sql}");
    }
    assert_eq!(completeness(&format!("{DUMP}insert into t values (1);")), Ok(Completeness::Unknown));
}

#[test]
fn only_databases_with_content_can_be_chosen() {
    let all = outline(
        r#"CREATE ROLE shop;
\connect template1
SET row_security = off;
CREATE DATABASE shop;
\connect shop
CREATE TABLE t ();
\connect -reuse-previous=on "dbname='it\'s ""mine""'"
CREATE TABLE t ();
\c blog;
CREATE TABLE t ();
"#,
    );
    assert_eq!(all.choices(), ["blog", "it's \"mine\"", "shop"]);
    assert_eq!(all.source("template1").err(), Some(Refusal::NoSuchDatabase("template1".into())));

    assert_eq!(outline("CREATE DATABASE empty;\n\\connect empty\n").choices(), ["empty"]);
}

#[test]
fn dump_cannot_make_the_outline_grow_without_a_bound() {
    let sql: String = (0..30_000).map(|number| format!("grant all on t to r{number};\n")).collect();
    assert!(matches!(completeness(&sql), Err(Refusal::TooManyNames(_))));
}
