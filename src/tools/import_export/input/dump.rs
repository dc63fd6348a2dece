//! Reads the dumps of etcd and Consul. One entry is in memory at a time.

use std::{
    cell::Cell as Shared,
    fmt,
    io::{self, Read},
    marker::PhantomData,
};

use quoring_api::text::Unreadable;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, DeserializeSeed, IgnoredAny, IntoDeserializer as _, MapAccess, SeqAccess, Unexpected, Visitor,
    },
};

use super::record::{JsonError, MAX_IMPORT_RECORD_BYTES, Sink, too_long};
use crate::tools::import_export::{
    cell::{Cell, Expiry, Place, decode},
    error::Error,
};

/// What becomes of a key with a lease. A dump does not say when the lease ends.
#[derive(Debug, Clone, Copy)]
pub enum Leased {
    /// It is left out.
    Skip,
    /// It never expires.
    Keep,
    /// It gets this TTL, in milliseconds.
    Ttl(u64),
}

#[derive(Deserialize)]
struct EtcdEntry {
    key: String,
    /// etcd omits empty values.
    #[serde(default)]
    value: String,
    #[serde(default)]
    lease: Scalar<i64>,
}

#[derive(Deserialize)]
struct ConsulEntry {
    key: String,
    value: String,
    /// Required, so that other keys and values are not decoded as Base64.
    flags: Scalar<u64>,
}

/// The most keys without a value that are held back at the start of etcd's dump.
const MAX_HELD_KEYS: usize = 10_000;

/// Reads etcd's dump. One of `--keys-only` would blank every key, and looks like one of empty values. So no
/// key is handed over before a value has shown up, unless the user has named the format.
pub(super) fn etcd(
    source: &mut dyn Read,
    leased: Option<Leased>,
    is_named: bool,
    sink: Sink<'_>,
) -> Result<(), Error> {
    let suspect = |place, which: &str| {
        let why = format!("{which} has a value, as in a dump with --keys-only");
        if is_named {
            tracing::warn!("{why}; all values will be empty");
            return Ok(());
        }
        Err(Error::Invalid(
            place,
            format!("{why}; dump without it, or import empty values with --format etcd"),
        ))
    };
    let mut held = Some(Vec::new());
    etcd_cells(source, leased, &mut |place, cell| {
        if let Some(cells) = held.as_mut().filter(|_| cell.value.is_empty()) {
            if cells.len() < MAX_HELD_KEYS {
                cells.push((place, cell));
                return Ok(());
            }
            suspect(place, &format!("none of the first {MAX_HELD_KEYS} keys"))?;
        }
        held.take()
            .into_iter()
            .flatten()
            .chain([(place, cell)])
            .try_for_each(|(place, cell)| sink(place, cell))
    })?;
    let held = held.unwrap_or_default();
    held.first().map_or(Ok(()), |(place, _)| suspect(*place, "no key"))?;
    held.into_iter().try_for_each(|(place, cell)| sink(place, cell))
}

fn etcd_cells(source: &mut dyn Read, leased: Option<Leased>, sink: Sink<'_>) -> Result<(), Error> {
    read(source, "the output of etcdctl get -w json", sink, &|entry: EtcdEntry| {
        if entry.lease.0 != 0 && matches!(leased, Some(Leased::Skip)) {
            return Ok(Vec::new());
        }
        let key = String::from_utf8(decode("key", &entry.key)?)
            .map_err(|_| format!("the key {:.200} (in Base64) is not UTF-8, as names must be", entry.key))?;
        let expiry = match leased {
            Some(Leased::Ttl(ttl_ms)) if entry.lease.0 != 0 => Some(Expiry::After(ttl_ms)),
            None if entry.lease.0 != 0 => {
                return Err(format!(
                    "the key '{key:.200}' has a lease, whose end is not in the dump; use --leased skip, \
                     --leased keep, or a TTL such as --leased 60s"
                ));
            }
            _ => None,
        };
        Ok(vec![Cell { expiry, ..Cell::flat(key, decode("value", &entry.value)?) }])
    })
}

/// Returns the cells of an entry of Consul's dump.
pub(super) fn consul(entry: &[u8]) -> Result<Vec<Cell>, String> {
    let explain =
        |why| format!("{why} (read as the output of consul kv export; for records, use --format json)");
    let ConsulEntry { key, value, flags: Scalar(flags) } =
        serde_json::from_slice(entry).map_err(|error| explain(JsonError::from(error).to_string()))?;
    let mut cells = vec![Cell::flat(key.clone(), decode("value", &value).map_err(explain)?)];
    cells.extend((flags != 0).then(|| Cell { column: "flags".into(), ..Cell::flat(key, flags.to_string()) }));
    Ok(cells)
}

/// Returns the cells of an entry.
type Convert<'a, E> = &'a dyn Fn(E) -> Result<Vec<Cell>, String>;

fn read<E: de::DeserializeOwned>(
    source: &mut dyn Read,
    expected: &str,
    sink: Sink<'_>,
    convert: Convert<'_, E>,
) -> Result<(), Error> {
    let meter = &Meter::default();
    let mut parser = serde_json::Deserializer::from_reader(Metered { source, meter });
    let mut dump = Dump { meter, convert, sink, entry: None, failure: None };
    let Err(error) = dump.deserialize(&mut parser).and_then(|_| parser.end()) else { return Ok(()) };
    let place = dump.place();
    let why = match JsonError::from(error) {
        JsonError::InvalidUnicode => Unreadable::NotUtf8.to_string(),
        why => format!("{why} (read as {expected})"),
    };
    Err(dump.failure.unwrap_or(Error::Invalid(place, why)))
}

/// How far the parser has read. It has no buffer of its own.
#[derive(Default)]
struct Meter {
    line_breaks: Shared<u64>,
    entry_bytes: Shared<usize>,
}

struct Metered<'a> {
    source: &'a mut dyn Read,
    meter: &'a Meter,
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (read, Meter { line_breaks, entry_bytes }) = (self.source.read(buffer)?, self.meter);
        line_breaks
            .update(|count| count + buffer[..read].iter().filter(|byte| **byte == b'\n').count() as u64);
        entry_bytes.update(|bytes| bytes + read);
        if entry_bytes.get() > MAX_IMPORT_RECORD_BYTES { Err(io::Error::other(too_long())) } else { Ok(read) }
    }
}

/// Visits etcd's object and the array in it, and counts the entries.
struct Dump<'a, E> {
    meter: &'a Meter,
    convert: Convert<'a, E>,
    sink: Sink<'a>,
    entry: Option<u64>,
    /// An error that is not the parser's, which can pass on only a text.
    failure: Option<Error>,
}

impl<E> Dump<'_, E> {
    fn place(&self) -> Place {
        Place { line: self.meter.line_breaks.get() + 1, entry: self.entry }
    }

    fn emit(&mut self, entry: E) -> Result<(), Error> {
        let place = self.place();
        let cells = (self.convert)(entry).map_err(|why| Error::Invalid(place, why))?;
        cells.into_iter().try_for_each(|cell| (self.sink)(place, cell))
    }
}

impl<'de, E: Deserialize<'de>> DeserializeSeed<'de> for &mut Dump<'_, E> {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<u64, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de, E: Deserialize<'de>> Visitor<'de> for &mut Dump<'_, E> {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of keys")
    }

    /// serde's own error would quote all of the string, escaped.
    fn visit_str<Error: de::Error>(self, _: &str) -> Result<u64, Error> {
        Err(Error::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<u64, A::Error> {
        let mut count = 0;
        loop {
            self.entry = Some(count + 1);
            self.meter.entry_bytes.set(0);
            let Some(entry) = entries.next_element_seed(Entry(PhantomData))? else { break };
            if let Err(failure) = self.emit(entry) {
                self.failure = Some(failure);
                return Err(de::Error::custom("stopped"));
            }
            count += 1;
        }
        self.entry = None;
        Ok(count)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<u64, A::Error> {
        let (mut count, mut named_count, mut has_more) = (0, 0_u64, false);
        while let Some(name) = members.next_key::<String>()? {
            match &*name {
                "kvs" => count += members.next_value_seed(&mut *self)?,
                "more" => Scalar(has_more) = members.next_value()?,
                "count" => Scalar(named_count) = members.next_value()?,
                "header" => members.next_value::<IgnoredAny>().map(drop)?,
                _ => return Err(de::Error::unknown_field(&name, &["header", "kvs", "more", "count"])),
            }
        }
        if count == 0 && named_count > 0 {
            return Err(de::Error::custom("the keys are counted, and not listed; dump without --count-only"));
        }
        if has_more {
            return Err(de::Error::custom(format!(
                "etcd has more keys than these {count}; dump without --limit"
            )));
        }
        Ok(count)
    }
}

/// Reads an entry, and quotes no string that stands in its place.
struct Entry<E>(PhantomData<E>);

impl<'de, E: Deserialize<'de>> DeserializeSeed<'de> for Entry<E> {
    type Value = E;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<E, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de, E: Deserialize<'de>> Visitor<'de> for Entry<E> {
    type Value = E;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a key")
    }

    fn visit_str<Error: de::Error>(self, _: &str) -> Result<E, Error> {
        Err(Error::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<E, A::Error> {
        E::deserialize(de::value::MapAccessDeserializer::new(members))
    }
}

/// A number or a truth value. Its error quotes no string that stands in its place.
#[derive(Default)]
struct Scalar<T>(T);

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for Scalar<T> {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(Self::default())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Scalar<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number or a truth value")
    }

    fn visit_bool<Error: de::Error>(self, value: bool) -> Result<Self, Error> {
        T::deserialize(value.into_deserializer()).map(Self)
    }

    fn visit_i64<Error: de::Error>(self, value: i64) -> Result<Self, Error> {
        T::deserialize(value.into_deserializer()).map(Self)
    }

    fn visit_u64<Error: de::Error>(self, value: u64) -> Result<Self, Error> {
        T::deserialize(value.into_deserializer()).map(Self)
    }

    /// etcd's HTTP gateway writes its numbers as strings.
    fn visit_str<Error: de::Error>(self, text: &str) -> Result<Self, Error> {
        match text.parse() {
            Ok(number) => self.visit_i64(number),
            Err(_) => Err(Error::invalid_type(Unexpected::Other("string"), &self)),
        }
    }
}
