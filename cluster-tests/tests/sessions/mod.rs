//! Sessions and their variables.

mod any_node;
mod cached_reads;
mod commits;
mod costly_constraints;
mod dependencies;
mod expiry;
mod export_and_import;
mod filters;
mod interrupted_imports;
mod locks;
mod long_lists;
mod programs;
mod repeated_changes;
mod request_ids;
mod types;
mod variable_history;
mod watches;
