//! Enums whose values are texts in the log, in messages or in metrics.

/// Declares an enum with a text for each value. The function after `as` returns this text.
#[macro_export]
macro_rules! text_enum {
    (
        $(#[$doc:meta])*
        $visibility:vis enum $name:ident as $text_of:ident {
            $($(#[$value_doc:meta])* $value:ident = $text:literal,)+
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $($(#[$value_doc])* $value,)+
        }

        #[allow(dead_code, reason = "not all texts are read back")]
        impl $name {
            /// All values.
            $visibility const ALL: [Self; [$($text),+].len()] = [$(Self::$value),+];

            /// The text of this value.
            $visibility fn $text_of(self) -> &'static str {
                match self {
                    $(Self::$value => $text,)+
                }
            }

            /// The value with this text. `None` for the texts that only later releases know.
            $visibility fn from_name(text: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|value| value.$text_of() == text)
            }
        }
    };
}
