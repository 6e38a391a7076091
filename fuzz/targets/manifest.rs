//! `holdfast.toml`: any text is read or refused with a place inside it, and what is read is the same after a
//! trip through the API's JSON.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    match holdfast_manifest::parse("holdfast.toml", text, "prod", &|path| Ok(path.to_owned())) {
        Ok((manifest, _)) => {
            let json = serde_json::to_string(&manifest).expect("a manifest can be sent");
            let arrived = serde_json::from_str(&json).expect("and is understood");
            assert_eq!(manifest, arrived, "{json}");
            assert_eq!(manifest.check(), Ok(()), "what is read is sound");
        }
        Err(refused) => {
            let lines = text.split('\n').count();
            for at in refused.0.iter().filter_map(|error| error.at.as_ref()) {
                assert!(at.line >= 1 && at.line <= lines, "line {} of {lines}", at.line);
                assert!(at.column >= 1, "column {}", at.column);
            }
            assert!(!refused.to_string().is_empty());
        }
    }
});
