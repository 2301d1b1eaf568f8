//! Compiles a schema's regex patterns within memory limits, and matches strings within the budget.
//!
//! Patterns use the syntax of the `regex` crate, where `\w` is Unicode-aware, as in Python. That crate runs in linear
//! time, but lacks lookarounds and backreferences. Patterns that need those use the backtracking engine of
//! `jsonschema`.

use std::collections::HashMap;
use std::sync::Arc;

use jsonschema::json::Node as _;
use jsonschema::{PatternOptions, PatternSyntax, Validator};
use regex::{Regex, RegexBuilder};
use serde_json::json;

use super::budget;
use super::instance::{Instance, Texts};

/// Maximum size of a compiled pattern. Each repetition of `\w` takes about 50 KB.
pub(super) const PATTERN_BYTES_MAX: usize = 32 << 20;
/// The engines don't report a pattern's size, so it is estimated as the smallest of these limits that it compiles
/// under.
const SIZES: [usize; 5] = [32 << 10, 256 << 10, 2 << 20, 8 << 20, PATTERN_BYTES_MAX];
/// Maximum total size of a schema's patterns.
const TOTAL_BYTES_MAX: usize = 96 << 20;
/// Maximum number of compile failures per schema, because each one wastes time.
const FAILURES_MAX: usize = 8;
/// Limits on a pattern's length and number of escapes. The parser needs kilobytes for each class such as `\w`.
const SOURCE_BYTES_MAX: usize = 64 << 10;
const ESCAPES_MAX: usize = 2_000;
/// Limits on the backtracking engine's input length and backtrack count. Each backtrack can take quadratic time.
const BACKTRACK_TEXT_BYTES_MAX: usize = 2_048;
const BACKTRACKS_MAX: usize = 20_000;

#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) source: String,
    /// An estimate of how many of the pattern's states can be active at once during a match.
    pub(super) width: u64,
    engine: Engine,
}

#[derive(Debug)]
enum Engine {
    /// Regexes, each with whether it must match or must not.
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
                // Accept longer strings, which may be valid but would take too long. Python workers check them anyway.
                text.len() > BACKTRACK_TEXT_BYTES_MAX
                    || (budget::backtracking(text.len()) && validator.is_valid(value))
            }
        }
    }

    /// Whether the `regex` crate can compile the pattern unchanged.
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
    /// Compiles a pattern, or reuses it. Returns `None` if it is invalid or too large.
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
    // This engine applies the limit separately to each piece between groups and escapes, so divide it.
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
    /// A counted repetition, with its maximum, or its minimum if it is unbounded.
    Repeat(u64),
    /// A character or a class.
    Other,
}

/// Tokenizes a pattern. Returns each token with its byte offset.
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
                // At the start of a class, `]` is a literal.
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

/// Counts the characters and classes that a pattern would have with its counted repetitions expanded.
fn width(tokens: &[(usize, Token)]) -> u64 {
    // The widths of the enclosing groups, the current group, and its last element.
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

/// Splits leading lookaheads, as in `^(?!\.)(?=.*\d).+`, into separate regexes that must or must not match. This covers
/// most lookaheads, and avoids backtracking.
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
