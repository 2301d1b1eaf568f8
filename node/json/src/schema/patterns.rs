//! Compiles the patterns of a schema within limits of memory, and matches text within the budget.
//!
//! Patterns have the syntax of the crate `regex`, in which `\w` matches all scripts, as in Python. That crate needs linear
//! time, but lacks look-arounds and references to groups. For these, `jsonschema` has an engine that backtracks.

use std::collections::HashMap;
use std::sync::Arc;

use jsonschema::json::Node as _;
use jsonschema::{PatternOptions, PatternSyntax, Validator};
use regex::{Regex, RegexBuilder};
use serde_json::json;

use super::budget;
use super::instance::{Instance, Texts};

/// Maximum size of a compiled pattern. `\w` needs about 50 KB for each repetition.
pub(super) const PATTERN_BYTES_MAX: usize = 32 << 20;
/// The engines do not tell the size of a pattern. So it counts as the first of these limits with which it compiles.
const SIZES: [usize; 5] = [32 << 10, 256 << 10, 2 << 20, 8 << 20, PATTERN_BYTES_MAX];
/// Maximum size of all patterns of a schema.
const TOTAL_BYTES_MAX: usize = 96 << 20;
/// Maximum number of patterns of a schema that do not compile. Each has cost time.
const FAILURES_MAX: usize = 8;
/// Maximum length of a pattern, and number of its escapes. The parser needs kilobytes for each class such as `\w`.
const SOURCE_BYTES_MAX: usize = 64 << 10;
const ESCAPES_MAX: usize = 2_000;
/// Maximum length of a text for the engine that backtracks, and number of its returns. Each can cost quadratic time.
const BACKTRACK_TEXT_BYTES_MAX: usize = 2_048;
const BACKTRACKS_MAX: usize = 20_000;

#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) source: String,
    /// About the number of places in the pattern at which a match can be at once.
    pub(super) width: u64,
    engine: Engine,
}

#[derive(Debug)]
enum Engine {
    /// Expressions, and whether each must match or must not.
    Linear(Vec<(Regex, bool)>),
    Backtracking(Box<Validator<Texts>>),
}

impl Pattern {
    pub(super) fn allows(&self, value: Instance<'_>) -> bool {
        let Some(text) = value.as_string() else {
            return true;
        };
        match &self.engine {
            Engine::Linear(conditions) => {
                let holds = |(regex, wanted): &(Regex, bool)| regex.is_match(&text) == *wanted;
                budget::matching(text.len(), self.width) && conditions.iter().all(holds)
            }
            Engine::Backtracking(validator) => {
                // A longer text would take too long, and can be valid. Python workers check it themselves.
                text.len() > BACKTRACK_TEXT_BYTES_MAX
                    || (budget::backtracking(text.len()) && validator.is_valid(value))
            }
        }
    }

    /// Whether the crate `regex` can compile it as it is.
    pub(super) fn is_plain(&self) -> bool {
        matches!(&self.engine, Engine::Linear(conditions) if conditions.len() == 1)
    }
}

/// The patterns of one schema.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    pub(super) compiled: HashMap<String, Arc<Pattern>>,
    pub(super) bytes: usize,
    failures: usize,
}

impl Patterns {
    /// Returns `None` if the pattern is wrong or too large.
    pub(super) fn compile(&mut self, source: &str) -> Option<Arc<Pattern>> {
        if let Some(known) = self.compiled.get(source) {
            return Some(known.clone());
        }
        let is_small = source.len() <= SOURCE_BYTES_MAX && count(source, &['\\']) <= ESCAPES_MAX;
        if !is_small || self.failures == FAILURES_MAX {
            return None;
        }
        let tokens = tokens(source);
        let conditions = conditions(source, &tokens);
        let free = TOTAL_BYTES_MAX - self.bytes;
        let mut sizes = SIZES.into_iter().filter(|size| *size <= free);
        let found = sizes.find_map(|size| Some((size, engine(source, &conditions, size)?)));
        let Some((size, engine)) = found else {
            self.failures += 1;
            return None;
        };
        self.bytes += size;
        let pattern = Arc::new(Pattern {
            source: source.to_owned(),
            width: width(&tokens),
            engine,
        });
        self.compiled.insert(source.to_owned(), pattern.clone());
        Some(pattern)
    }
}

fn count(source: &str, letters: &[char]) -> usize {
    source.matches(letters).count()
}

fn engine(source: &str, conditions: &[(String, bool)], size: usize) -> Option<Engine> {
    let compile = |(part, wanted): &(String, bool)| {
        let size = size / conditions.len();
        let mut builder = RegexBuilder::new(part);
        let regex = builder.size_limit(size).dfa_size_limit(size).build()?;
        Ok((regex, *wanted))
    };
    match conditions.iter().map(compile).collect() {
        Ok(compiled) => return Some(Engine::Linear(compiled)),
        Err(regex::Error::CompiledTooBig(_)) => return None,
        Err(_) => {}
    }
    // The limit applies to each part between groups and escapes.
    let size = size / (1 + count(source, &['(', '\\', '|']));
    let options = PatternOptions::fancy_regex()
        .syntax(PatternSyntax::Engine)
        .backtrack_limit(BACKTRACKS_MAX)
        .size_limit(size)
        .dfa_size_limit(size);
    let options = jsonschema::options_for::<Texts>().with_pattern_options(options);
    let validator = options.offline().build(&json!({"pattern": source})).ok()?;
    Some(Engine::Backtracking(Box::new(validator)))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Open,
    Close,
    Or,
    /// At most this number of repetitions, or at least if it has no maximum.
    Repeat(u64),
    /// A character or a class.
    Other,
}

/// The structure of a pattern, and the offset of each token.
fn tokens(source: &str) -> Vec<(usize, Token)> {
    let (mut tokens, mut classes) = (Vec::new(), 0_usize);
    let mut letters = source.char_indices().peekable();
    while let Some((offset, letter)) = letters.next() {
        let is_in_class = classes > 0;
        let token = match letter {
            '\\' => {
                let has_name = matches!(letters.next(), Some((_, 'p' | 'P' | 'x' | 'u' | 'U')));
                if has_name && letters.next_if(|(_, next)| *next == '{').is_some() {
                    letters.find(|(_, next)| *next == '}');
                }
                Token::Other
            }
            '[' => {
                classes += 1;
                // At the start of a class, a bracket is a character.
                letters.next_if(|(_, next)| *next == '^');
                letters.next_if(|(_, next)| *next == ']');
                Token::Other
            }
            ']' => {
                classes = classes.saturating_sub(1);
                Token::Other
            }
            '(' => Token::Open,
            ')' => Token::Close,
            '|' => Token::Or,
            '{' if !is_in_class => {
                let mut counts = String::new();
                let is_count = |(_, next): &(usize, char)| "0123456789, }".contains(*next);
                while let Some((_, digit)) = letters.next_if(is_count).filter(|next| next.1 != '}')
                {
                    counts.push(digit);
                }
                let counts = counts
                    .split(',')
                    .filter_map(|count| count.trim().parse().ok());
                Token::Repeat(counts.max().unwrap_or(1))
            }
            _ => Token::Other,
        };
        if !is_in_class {
            tokens.push((offset, token));
        }
    }
    tokens
}

/// The number of characters and classes in a pattern, if its repetitions were written out.
fn width(tokens: &[(usize, Token)]) -> u64 {
    // The widths of the open groups, of the innermost one, and of its last part.
    let (mut outer, mut sum, mut last) = (Vec::new(), 0_u64, 0_u64);
    for (_, token) in tokens {
        match token {
            Token::Open => outer.push(std::mem::take(&mut sum)),
            Token::Close => {
                last = sum;
                sum = sum.saturating_add(outer.pop().unwrap_or(0));
            }
            Token::Repeat(count) => {
                sum = sum.saturating_add(last.saturating_mul(count.saturating_sub(1)));
                last = last.saturating_mul(*count);
            }
            Token::Or | Token::Other => (sum, last) = (sum.saturating_add(1), 1),
        }
    }
    outer.into_iter().fold(sum, u64::saturating_add)
}

/// Most look-aheads are at the start: `^(?!\.)(?=.*\d).+`. These are conditions of their own, and need no backtracking.
fn conditions(source: &str, tokens: &[(usize, Token)]) -> Vec<(String, bool)> {
    let whole = vec![(source.to_owned(), true)];
    if !source.starts_with('^') {
        return whole;
    }
    let (mut conditions, mut start, mut depth, mut is_leading) = (Vec::new(), 1, 0_usize, true);
    for (offset, token) in tokens {
        match token {
            Token::Open => depth += 1,
            Token::Close if depth == 1 && is_leading => {
                depth = 0;
                let group = &source[start..*offset];
                let wanted = group.starts_with("(?=");
                is_leading = (wanted || group.starts_with("(?!"))
                    && !source[offset + 1..].starts_with(['?', '*', '+', '{']);
                if is_leading {
                    conditions.push((format!("^(?:{})", &group[3..]), wanted));
                    start = offset + 1;
                }
            }
            Token::Close => depth = depth.saturating_sub(1),
            Token::Or if depth == 0 => return whole,
            _ => {}
        }
    }
    conditions.push((format!("^{}", &source[start..]), true));
    conditions
}
