//! What an error says besides its kind and its text, so that no program has to read the text.

use crate::Limits;

/// The limits that errors name besides [`Limits`].
const NODE_LIMITS: [&str; 6] = [
    "concurrent_requests_max",
    "message_bytes_max",
    "propose_queue_bytes_max",
    "propose_queue_max",
    "received_bytes_max",
    "watches_max",
];

pub(crate) fn limit_names() -> impl Iterator<Item = &'static str> {
    Limits::NAMES.iter().copied().chain(NODE_LIMITS)
}

crate::text_enum! {
    /// Tells apart errors of one kind that need different reactions. The text is the name in responses.
    pub enum Reason as name {
        /// The request or its response exceeds a limit, and so does every retry.
        TooLarge = "too_large",
        /// A session or the cluster stores as much as it may, until somebody deletes something.
        Full = "full",
        /// There is too much of something that ends by itself, so waiting can help.
        Overloaded = "overloaded",
        /// The disks of the cluster are nearly full.
        DiskFull = "disk_full",
        /// The idempotency key or the request id belongs to a different request.
        KeyReused = "key_reused",
        /// The token is malformed, unknown, expired or revoked.
        InvalidToken = "invalid_token",
        /// The log lacks the event after which a reader wants to resume, usually because of a restore.
        LogReplaced = "log_replaced",
    }
}

crate::text_enum! {
    /// What an error of the kind `not_found` is about. The text is the name in responses.
    pub enum MissingObject as name {
        /// A session.
        Session = "session",
        /// A variable.
        Variable = "variable",
        /// A program.
        Program = "program",
        /// A job.
        Job = "job",
    }
}

/// The data of an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// `None` if the kind says enough.
    pub reason: Option<Reason>,
    /// The setting whose limit is reached. Fixed limits have none.
    pub limit: Option<&'static str>,
    /// What does not exist.
    pub missing: Option<MissingObject>,
}

impl Details {
    /// The form between nodes: the three names, with commas between them.
    pub fn encode(self) -> String {
        let (reason, missing) = (
            self.reason.map(Reason::name),
            self.missing.map(MissingObject::name),
        );
        [reason, self.limit, missing]
            .map(Option::unwrap_or_default)
            .join(",")
    }

    /// The opposite of [`Self::encode`], without what only later releases know. `None` for an empty text.
    pub fn decode(text: &str) -> Option<Self> {
        let mut names = text.split(',');
        let (reason, limit, missing) = (names.next()?, names.next()?, names.next()?);
        Some(Self {
            reason: Reason::from_name(reason),
            limit: limit_names().find(|name| *name == limit),
            missing: MissingObject::from_name(missing),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_pass_between_nodes() {
        let all = Details {
            reason: Some(Reason::TooLarge),
            limit: Some("value_bytes_max"),
            missing: Some(MissingObject::Job),
        };
        for details in [all, Details::default()] {
            assert_eq!(Details::decode(&details.encode()), Some(details));
        }
        assert_eq!(Details::decode("new,new,new,new"), Some(Details::default()));
        assert_eq!(Details::decode(""), None);
    }
}
