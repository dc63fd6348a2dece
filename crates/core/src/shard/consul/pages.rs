//! Reads a list in pages, each with bounded work and memory. The replica gives all pages of a list the same
//! view, so together they are the answer that one read would have given.
//!
//! A response begins with the list's index, which depends on every key. The gateway therefore goes through
//! the list twice: once for the index, and once for the items.

use std::ops::ControlFlow::{Break, Continue};

use quoring_api::{
    command::Version,
    names::{Fold, NameRange, after_prefix},
};

use super::{
    layout::{self, KeyRecord, Kind},
    read::{Reader, Tally, folder_of},
    request::{Access, Answer, List, Page, Part},
};
use crate::shard::view::{Fatal, View};

/// The most keys that one query of a list visits.
const MAX_LIST_QUERY_KEYS: usize = 200_000;

impl<V: View + ?Sized> Reader<'_, V> {
    pub(super) fn part(
        &self,
        list: &List,
        part: &Part,
        access: &Access,
        known: Version,
    ) -> Result<Answer, Fatal> {
        let ranges_from = |from: &String| {
            let (rest, ranges) =
                (NameRange { from: from.clone(), to: None }, self.live_ranges(&list.prefix, access)?);
            Ok::<Vec<_>, Fatal>(ranges.iter().filter_map(|range| range.intersect(&rest)).collect())
        };
        match (part, &list.separator) {
            (Part::Whole, None) => self.tree(&list.prefix, access, known, MAX_LIST_QUERY_KEYS),
            (Part::Whole, Some(separator)) => {
                self.names((&list.prefix, separator), access, known, MAX_LIST_QUERY_KEYS)
            }
            (Part::Index(_, from), _) => self.index_page(&ranges_from(from)?),
            (Part::Items(_, from), _) => self.items_page(list, &ranges_from(from)?, access),
        }
    }

    fn index_page(&self, ranges: &[NameRange]) -> Result<Answer, Fatal> {
        let (mut page, mut keys) = (Page { index: self.index(ranges, 0)?, ..Page::default() }, 0);
        self.row.scan(self.view, Kind::Key, ranges, |key, header, _| {
            (page.index, keys) = (page.index.max(header.version), keys + 1);
            page.next = (keys > MAX_LIST_QUERY_KEYS).then(|| key.to_owned());
            Ok(if page.next.is_some() { Break(()) } else { Continue(()) })
        })?;
        Ok(Answer::Page(page))
    }

    fn items_page(&self, list: &List, ranges: &[NameRange], access: &Access) -> Result<Answer, Fatal> {
        let fold = list.separator.clone().map(|delimiter| Fold { prefix: list.prefix.clone(), delimiter });
        let (mut page, mut tally, mut keys) = (Page::default(), Tally::new(access), 0);
        self.row.scan(self.view, Kind::Key, ranges, |key, header, record| {
            keys += 1;
            let name = fold.as_ref().map(|fold| folder_of(fold, key).unwrap_or(key));
            // A folder is on one page only, so the next page begins behind it.
            if let Some(folder) = name.filter(|name| page.names.last().is_some_and(|last| last == name)) {
                if keys <= MAX_LIST_QUERY_KEYS {
                    return Ok(Continue(()));
                }
                page.next = after_prefix(folder);
                return Ok(Break(()));
            }
            let record: KeyRecord = layout::decode(record)?;
            if !tally.add(name.map_or(record.answer_bytes(key), |name| name.len() as u64)) {
                page.next = Some(key.to_owned());
                return Ok(Break(()));
            }
            match name {
                Some(name) => page.names.push(name.to_owned()),
                None => page.entries.push(record.into_entry(key, header.version)),
            }
            Ok(Continue(()))
        })?;
        self.fill(ranges, &mut page.entries)?;
        let lacks_room = tally.refusal().filter(|_| keys == 1);
        Ok(lacks_room.unwrap_or(Answer::Page(page)))
    }
}
