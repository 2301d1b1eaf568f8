//! Checks that the rerun of a lost stream reproduces the chunks of the first run. Otherwise, the client would get the
//! start of one answer and the end of another.

use snakepit_proto::bridge::ToolChunk;

use crate::failure::{ErrorKind, Failure};

/// A digest of a stream's leading chunks. It excludes their metadata, which may contain timestamps.
#[derive(Default)]
pub(super) struct ChunkDigest {
    count: u64,
    hasher: Box<blake3::Hasher>,
}

impl ChunkDigest {
    pub(super) fn add(&mut self, chunk: &ToolChunk) {
        self.count += 1;
        self.hasher.update(&(chunk.data.len() as u64).to_le_bytes());
        self.hasher.update(&chunk.data);
    }
}

/// The chunks that a run must reproduce. The default expects none.
#[derive(Default)]
pub(super) struct ReplayCheck {
    lost_call_id: String,
    /// The number of the first chunk that the client doesn't have.
    from: u64,
    logged: ChunkDigest,
    replayed: ChunkDigest,
}

impl ReplayCheck {
    pub(super) fn new(lost_call_id: &str, logged: ChunkDigest, from: u64) -> Self {
        Self {
            lost_call_id: lost_call_id.to_owned(),
            from,
            logged,
            replayed: ChunkDigest::default(),
        }
    }

    /// Whether the client still needs this chunk. Fails at the last replayed chunk if the runs differ.
    pub(super) fn is_new(&mut self, chunk: &ToolChunk) -> Result<bool, Failure> {
        if self.replayed.count < self.logged.count {
            self.replayed.add(chunk);
            if self.replayed.count == self.logged.count {
                self.check()?;
            }
        }
        Ok(chunk.number >= self.from)
    }

    /// Fails unless the run has reproduced all logged chunks.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.replayed.hasher.finalize() == self.logged.hasher.finalize() {
            return Ok(());
        }
        let message = format!(
            "the stream of call {} was lost before chunk {}; its tool ran again, but yielded other chunks than the first time; hint: start a new stream; the tool and its call must not be marked as idempotent",
            self.lost_call_id, self.from
        );
        Err(Failure::uncertain(ErrorKind::Lost, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(texts: &[&'static str]) -> Vec<ToolChunk> {
        let chunk = |(number, text): (u64, &&'static str)| ToolChunk {
            number,
            data: text.as_bytes().into(),
            ..ToolChunk::default()
        };
        (0..).zip(texts).map(chunk).collect()
    }

    /// The chunk numbers that the client gets from a second run, after it has read "ab" and "c".
    fn continued(second_run: &[&'static str]) -> Option<Vec<u64>> {
        let mut logged = ChunkDigest::default();
        for chunk in chunks(&["ab", "c"]) {
            logged.add(&chunk);
        }
        let mut replay = ReplayCheck::new("c1", logged, 2);
        let mut numbers = Vec::new();
        for chunk in chunks(second_run) {
            if replay.is_new(&chunk).ok()? {
                numbers.push(chunk.number);
            }
        }
        replay.check().ok().map(|()| numbers)
    }

    #[test]
    fn only_an_exact_replay_continues() {
        assert_eq!(continued(&["ab", "c", "d", "e"]), Some(vec![2, 3]));
        assert_eq!(continued(&["ab", "c"]), Some(vec![]));
        for other in [&["xy", "c", "d"][..], &["a", "bc", "d"], &["ab"], &[]] {
            assert_eq!(continued(other), None, "{other:?}");
        }
    }
}
