//! Tests of the state machine. They compare the exact output of each command: the answer, the events and all changed
//! rows. `laws` checks properties that hold for any sequence of commands.

mod access;
mod archive;
mod backups;
mod batches;
mod bindings;
mod calls;
mod code;
mod commits;
mod conditions;
mod dependencies;
mod imports;
mod jobs;
mod laws;
mod lists;
mod nodes;
mod optimizations;
mod outages;
mod pools;
mod programs;
mod releases;
mod requests;
mod restores;
mod rollback;
mod sessions;
mod sizes;
mod support;
mod tools;
mod users;
mod variable_versions;
mod variables;
