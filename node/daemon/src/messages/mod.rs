//! Translates between the messages of clients and the commands and rows of the state machine.

pub(crate) mod convert;
pub(crate) mod decryptor;
pub(crate) mod lists;
pub(crate) mod readable;
pub(crate) mod requests;
pub(crate) mod shown;
