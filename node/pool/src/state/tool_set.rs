//! The tools of a worker. Workers of a pool with equal tools share them.

use std::collections::BTreeMap;

use prost::Message as _;
use snakepit_proto::bridge::ToolSpec;

#[derive(Debug)]
pub(crate) struct ToolSet {
    pub(crate) specs: Vec<ToolSpec>,
    /// The index of each spec, by name.
    pub(super) indexes: BTreeMap<String, usize>,
    /// The size of `specs` in a message.
    pub(crate) bytes: usize,
}

impl ToolSet {
    pub(super) fn new(specs: Vec<ToolSpec>) -> Self {
        let names = specs.iter().map(|spec| spec.name.clone());
        Self {
            indexes: names.zip(0..).collect(),
            bytes: specs.iter().map(ToolSpec::encoded_len).sum(),
            specs,
        }
    }

    pub(crate) fn spec(&self, tool: &str) -> Option<&ToolSpec> {
        self.indexes.get(tool).map(|index| &self.specs[*index])
    }

    /// The id of the version that has these tools and this code identity. It is never 0. See [`is_earlier_version`] for
    /// `is_earlier`.
    pub(super) fn version(&self, code: &str, is_earlier: bool) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for index in self.indexes.values() {
            hasher.update(&self.specs[*index].encode_length_delimited_to_vec());
        }
        let mut bytes = [0; 8];
        hasher
            .update(code.as_bytes())
            .finalize_xof()
            .fill(&mut bytes);
        (u64::from_le_bytes(bytes) << 1).max(2) | u64::from(is_earlier)
    }
}

/// Whether the workers of the [version](crate::ToolVersion::id) with this id have a Python package before 0.11.0, which ignores
/// a job's `safe_defaults`. The ids that nodes of 0.10.0 report don't say this.
pub fn is_earlier_version(id: u64) -> bool {
    id & 1 == 1
}

/// The specs of several versions, without duplicates.
#[derive(Default)]
pub(crate) struct DistinctSpecs<'a> {
    pub(super) specs: Vec<&'a ToolSpec>,
    /// The indexes of the specs, by name.
    indexes: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> DistinctSpecs<'a> {
    /// Add a spec unless there is an equal one. Returns its index.
    pub(crate) fn insert(&mut self, spec: &'a ToolSpec) -> usize {
        let indexes = self.indexes.entry(&spec.name).or_default();
        if let Some(&index) = indexes.iter().find(|it| self.specs[**it] == spec) {
            return index;
        }
        indexes.push(self.specs.len());
        self.specs.push(spec);
        self.specs.len() - 1
    }

    /// Their size in a message.
    pub(crate) fn bytes(&self) -> usize {
        self.specs.iter().map(|spec| spec.encoded_len()).sum()
    }
}
