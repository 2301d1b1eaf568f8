//! Who may do what, and who can read what.

mod encryption;
mod erasure;
mod hidden_values;
mod job_owners;
mod job_repeats;
mod job_requests;
mod jobs;
mod local_users;
mod login;
mod rights;
mod users;
mod variable_rules;
