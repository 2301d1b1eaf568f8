//! The items from one run of a job's tool. They are packed into pages, because a token is much smaller than the message
//! that carries it.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use prost_types::Any;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use snakepit_proto::session::JobItem;
use snakepit_proto::worker::Progress;

const PAGE_BYTES: usize = 4 << 10;
/// A batch ends with the item that reaches one of these limits.
const BATCH_ITEMS: usize = 128;
const BATCH_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The number of this run within its attempt.
    pub number: u32,
    /// The number of the next item.
    pub next: u64,
    /// The memory used by the pages.
    pub bytes: usize,
    pub is_finished: bool,
    /// Whether it is a workflow's, and has sent text while it had a reader.
    pub has_streamed: bool,
    pub is_workflow: bool,
    /// The id of the job's session, if that is sealed.
    pub sealed_session: Option<String>,
    pages: VecDeque<Page>,
}

/// Consecutive items of one type. Each is stored as its value and its binary value, both length-prefixed.
#[derive(Debug)]
struct Page {
    first: u64,
    end: u64,
    type_url: String,
    data: Vec<u8>,
}

impl Page {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.type_url.len() + self.data.capacity()
    }
}

fn read_length_prefixed<'a>(data: &mut &'a [u8]) -> &'a [u8] {
    let length = decode_varint(data).unwrap_or_default() as usize;
    data.split_off(..length).unwrap_or_default()
}

impl Run {
    pub(super) fn new(number: u32) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// Adds an item, and the earlier ones that it carries.
    pub(super) fn push(&mut self, item: &Progress, item_bytes_max: usize) {
        let earlier = &item.earlier_values;
        let first = item.number.checked_sub(earlier.len() as u64 + 1);
        let (Some(last), Some(first)) = (&item.value, first) else {
            return;
        };
        let values = earlier.iter().map(|value| [&value[..], &[]]);
        let values = values.chain([[&last.value[..], &item.binary_value[..]]]);
        for (number, parts) in (first..item.number).zip(values) {
            if number >= self.next {
                self.next = number + 1;
                self.store(number, &last.type_url, parts, item_bytes_max);
            }
        }
    }

    /// Stores an item's value and binary value, unless they are too large.
    fn store(&mut self, number: u64, type_url: &str, parts: [&[u8]; 2], item_bytes_max: usize) {
        let size = parts[0].len() + parts[1].len();
        if size + type_url.len() > item_bytes_max {
            return;
        }
        let fits = |page: &Page| {
            page.end == number
                && page.type_url == type_url
                && page.data.len() + size + 8 <= PAGE_BYTES
        };
        let fits = self.pages.back().is_some_and(fits);
        let last_page = fits.then(|| self.pages.pop_back()).flatten();
        self.bytes -= last_page.as_ref().map_or(0, Page::bytes);
        let mut page = last_page.unwrap_or_else(|| Page {
            first: number,
            end: number,
            type_url: type_url.to_owned(),
            data: Vec::with_capacity(size + 8),
        });
        for part in parts {
            encode_varint(part.len() as u64, &mut page.data);
            page.data.extend_from_slice(part);
        }
        page.end = number + 1;
        self.bytes += page.bytes();
        self.pages.push_back(page);
    }

    /// Drops the oldest items.
    pub(super) fn evict_oldest_page(&mut self) {
        self.bytes -= self.pages.pop_front().map_or(0, |page| page.bytes());
    }

    /// The next consecutive items for a reader.
    pub(super) fn read(&self, request: &ReadItemsRequest) -> ReadItemsResponse {
        let from = match request.run == self.number {
            true => request.from,
            false => 0,
        };
        let start = self.pages.partition_point(|page| page.end <= from);
        let first = self.pages.get(start).map_or(self.next, |page| page.first);
        let first = first.max(from);
        let (mut items, mut bytes, mut next) = (Vec::new(), 0, first);
        'pages: for page in self.pages.range(start..) {
            let mut data = &page.data[..];
            for number in page.first..page.end {
                if number > next || items.len() >= BATCH_ITEMS || bytes >= BATCH_BYTES {
                    break 'pages;
                }
                let (value, binary) = (
                    read_length_prefixed(&mut data),
                    read_length_prefixed(&mut data),
                );
                if number == next {
                    (next, bytes) = (next + 1, bytes + value.len() + binary.len());
                    items.push(JobItem {
                        value: Some(Any {
                            type_url: page.type_url.clone(),
                            value: value.to_vec(),
                        }),
                        binary_value: Bytes::copy_from_slice(binary),
                        ..JobItem::default()
                    });
                }
            }
        }
        ReadItemsResponse {
            run: self.number,
            first,
            items,
            more: next < self.next,
            is_tracked: true,
            are_drafts: self.is_workflow,
        }
    }
}
