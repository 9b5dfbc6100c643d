//! Tells a site that turns its visitors away from one that has always answered so.

use serde::{Deserialize, Serialize};

/// HTTP status with which a site usually responds under one release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsualStatus(pub Option<u16>);

impl UsualStatus {
    /// Records a response. A status below 400 always becomes the usual one, and a 4xx only if there
    /// is none yet.
    pub fn observe(&mut self, status: u16) {
        if status < 400 || (status < 500 && self.0.is_none()) {
            self.0 = Some(status);
        }
    }

    /// Returns whether a response turns away visitors who should get in. A service may well reject
    /// a request for a bare IP address, but not for its domain.
    pub fn is_rejection(self, status: u16, is_for_domain: bool) -> bool {
        match status {
            401 | 429 => false,
            400 | 421 => is_for_domain || self.0.is_some_and(|usual| usual != status),
            402..500 => self.0.is_some_and(|usual| usual < 400),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worse_status_than_usual_is_a_rejection() {
        for (answers, is_for_domain, is_refusal) in [
            ([404, 404], true, false),
            ([200, 401], true, false),
            ([502, 403], true, false),
            ([400, 400], false, false),
            ([400, 400], true, true),
            ([404, 400], false, true),
            ([200, 404], false, true),
        ] {
            let mut usual = UsualStatus::default();
            answers.into_iter().for_each(|status| usual.observe(status));
            assert_eq!(usual.is_rejection(answers[1], is_for_domain), is_refusal, "{answers:?}");
        }
    }
}
