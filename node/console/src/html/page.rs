//! A whole page, its blocks, and the page for an error.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use snakepit_client::ClientError;
use snakepit_machine::wording::split_hint;

use super::chart::{Chart, Timeline};
use super::form::Form;
use super::text::{Text, escape_bidi, plural};
use super::waterfall::Waterfall;

pub(crate) type Result<T = Page> = std::result::Result<T, Problem>;

#[derive(Debug, Default, Template)]
#[template(path = "page.html")]
pub(crate) struct Page {
    title: String,
    /// The line above the title: what kind of page this is, and links to what it belongs to.
    above: Option<Text>,
    parts: Vec<Part>,
    live: Option<Live>,
}

/// How the script of a page finds out that it has changed.
#[derive(Debug)]
pub(crate) struct Live {
    /// The address of the present version.
    pub url: String,
    /// The version that the page shows. If it is empty, the script gets the page again.
    pub version: String,
}

/// The script replaces each part that has changed, and leaves the others as they are.
#[derive(Debug)]
struct Part {
    id: &'static str,
    /// May be empty.
    heading: String,
    blocks: Vec<Block>,
}

#[derive(Debug)]
pub(crate) enum Block {
    Text(Text),
    /// Something that the reader must not miss.
    Note(Text),
    /// Text with several lines, such as JSON.
    Code(String),
    Facts(Vec<(&'static str, Text)>),
    /// Links to other pages of a list, or to other moments.
    Steps(Vec<Text>),
    Table(Table),
    Form(Form),
    Charts(Vec<Chart>),
    Timeline(Timeline),
    Waterfall(Waterfall),
}

#[derive(Debug, Template)]
#[template(path = "table.html")]
pub(crate) struct Table {
    /// Its name for screen readers.
    label: &'static str,
    columns: Vec<String>,
    rows: Vec<Vec<Text>>,
}

impl Table {
    pub fn new(
        label: &'static str,
        columns: &[&str],
        rows: impl IntoIterator<Item = Vec<Text>>,
    ) -> Self {
        Self {
            label,
            columns: columns.iter().map(|column| escape_bidi(column)).collect(),
            rows: rows.into_iter().collect(),
        }
    }

    /// The table, or a sentence if it has no rows.
    pub fn or(self, sentence: &str) -> Block {
        match self.rows.is_empty() {
            true => Block::Text(Text::dim(sentence)),
            false => self.into(),
        }
    }
}

impl From<Table> for Block {
    fn from(table: Table) -> Self {
        Self::Table(table)
    }
}

impl From<Form> for Block {
    fn from(form: Form) -> Self {
        Self::Form(form)
    }
}

impl Block {
    pub fn plain(text: impl AsRef<str>) -> Self {
        Self::Text(Text::plain(text))
    }

    pub fn dim(text: impl AsRef<str>) -> Self {
        Self::Text(Text::dim(text))
    }

    pub fn note(text: impl AsRef<str>) -> Self {
        Self::Note(Text::plain(text))
    }

    /// Says how many items a list leaves out, if any.
    pub fn not_shown(number: u64, noun: &str) -> Option<Self> {
        (number > 0).then(|| Self::dim(format!("{} not shown.", plural(number, noun))))
    }

    /// The navigation links that apply.
    pub fn steps(links: impl IntoIterator<Item = Option<Text>>) -> Self {
        Self::Steps(links.into_iter().flatten().collect())
    }

    /// Why a part of a page is missing.
    pub fn problem(error: &ClientError) -> Self {
        Self::note(sentences(error.message()).join(" "))
    }
}

impl Page {
    pub fn new(title: impl Into<String>) -> Self {
        Self {
            title: escape_bidi(&title.into()),
            ..Self::default()
        }
    }

    pub fn above(mut self, text: Text) -> Self {
        self.above = Some(text);
        self
    }

    pub fn live(mut self, live: Live) -> Self {
        self.live = Some(live);
        self
    }

    pub fn part(
        mut self,
        id: &'static str,
        heading: impl Into<String>,
        blocks: impl IntoIterator<Item = Block>,
    ) -> Self {
        let (heading, blocks) = (escape_bidi(&heading.into()), blocks.into_iter().collect());
        self.parts.push(Part {
            id,
            heading,
            blocks,
        });
        self
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        Html(self.to_string()).into_response()
    }
}

/// Why a page cannot be shown, or a change was not made.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    message: String,
    /// The form with the input that has caused the problem.
    form: Option<Box<Form>>,
}

impl Problem {
    /// The message may end with `; hint: ` and what to do.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            status,
            message,
            form: None,
        }
    }

    /// Show a form below the message, so that the user can correct the input.
    pub fn with_form(mut self, form: Form) -> Self {
        self.form = Some(Box::new(form));
        self
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let status = match error {
            ClientError::Invalid(_) => StatusCode::BAD_REQUEST,
            ClientError::NotFound(_) => StatusCode::NOT_FOUND,
            ClientError::Denied(_) => StatusCode::FORBIDDEN,
            ClientError::AlreadyExists(_) | ClientError::Conflict(_) | ClientError::Refused(_) => {
                StatusCode::CONFLICT
            }
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.message())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let title = match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Not allowed",
            StatusCode::SERVICE_UNAVAILABLE => "Cluster unavailable",
            _ => "Request failed",
        };
        let mut sentences = sentences(&self.message).into_iter().map(Text::plain);
        let cause = sentences.next().map(Block::Note);
        let blocks = cause.into_iter().chain(sentences.map(Block::Text));
        let blocks = blocks.chain(self.form.map(|form| Block::Form(*form)));
        (self.status, Page::new(title).part("problem", "", blocks)).into_response()
    }
}

/// The cause and the hint in the message of an error.
fn sentences(message: &str) -> Vec<String> {
    match split_hint(message) {
        (cause, Some(hint)) => vec![format!("Error: {cause}."), format!("Hint: {hint}.")],
        (_, None) => vec![format!("Error: {message}.")],
    }
}
