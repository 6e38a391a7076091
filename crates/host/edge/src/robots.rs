//! The last public answers of an app that may sleep for `/robots.txt`. They are in memory only.

use bytes::Bytes;
use holdfast_types::InstanceId;
use hyper::{StatusCode, header::HeaderValue};
use std::collections::VecDeque;

/// The sites of one route that have an answer. Only a wildcard has more than one or two.
const SITES_MAX: usize = 8;

/// What an edge answers in place of an app that sleeps.
#[derive(Clone, Debug)]
pub struct StoredAnswer {
    pub status: StatusCode,
    pub content_type: Option<HeaderValue>,
    pub body: Bytes,
}

/// The answers of one route, the oldest first.
#[derive(Debug, Default)]
pub struct RobotsAnswers(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    /// The scheme, host and port of the request. Apps write them into the address of their sitemap.
    site: String,
    instance: InstanceId,
    answer: StoredAnswer,
}

impl RobotsAnswers {
    /// The answer for a site, with the instance that gave it.
    pub fn get(&self, site: &str) -> Option<(InstanceId, StoredAnswer)> {
        let entry = self.0.iter().find(|entry| entry.site == site)?;
        Some((entry.instance, entry.answer.clone()))
    }

    pub fn store(&mut self, site: String, instance: InstanceId, answer: StoredAnswer) {
        self.forget(&site);
        if self.0.len() >= SITES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Entry { site, instance, answer });
    }

    pub fn forget(&mut self, site: &str) {
        self.0.retain(|entry| entry.site != site);
    }
}
