//! What an operation says on its way, such as warnings and progress. Its caller decides where this goes.

use crate::terminal::{Keep, escape};

/// Receives notes. Each one may have several lines.
pub type Notes = fn(&str);

/// Give a note to [`Notes`]. The further arguments are those of `format!`. Only the format can begin a new line.
#[macro_export]
macro_rules! tell {
    ($notes:expr, $format:literal $($arguments:tt)*) => {
        $crate::notes::tell_formatted($notes, $format, &format!($format $($arguments)*))
    };
}

/// Pass on the text of [`tell`]. If it has more lines than its format, the arguments have line breaks.
pub fn tell_formatted(notes: Notes, format: &str, text: &str) {
    match text.matches('\n').count() > format.matches('\n').count() {
        true => notes(&escape(text, Keep::Nothing)),
        false => notes(text),
    }
}
