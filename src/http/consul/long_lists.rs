//! Streams a list that is too long for one answer. All pages come from one view at the shard's leader, and
//! each is read when the client has taken the last, so a slow reader holds the memory of one page.
//!
//! A stream that fails breaks off its response. The array then lacks its end, so no client takes it for
//! whole.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{command::Version, error::Error, format::ClusterVersion, ids::PinId};
use quoring_core::shard::consul::{Access, Answer, List, Part, Question};
use raft_store::random;
use tokio::time::Instant;

use super::{
    answers::{self, Array},
    datacenter::Datacenter,
    room::{self, Answered},
};
use crate::{
    http::{
        error::{Kind, Problem},
        limits::MAX_STREAMS,
        routing::{access, request::Call, response::Body, text::Text},
    },
    runtime::memory::{self, Reservation},
};

/// The room of a page, unless its only value needs more.
const PAGE_ROOM_BYTES: u64 = 512 << 10;

/// Returns the list that a question asks for, if the cluster can read it in pages.
pub(super) fn list_of(call: &Call, question: &Question) -> Option<List> {
    let list = match question {
        Question::Tree(prefix) => List::new(prefix, None),
        Question::Names { prefix, separator } => List::new(prefix, Some(separator)),
        _ => return None,
    };
    call.require_version(ClusterVersion::SERVED_TIME).is_ok().then_some(list)
}

/// A list in one view.
pub(super) struct LongList {
    datacenter: Datacenter,
    access: Access,
    list: List,
    view: PinId,
    pub(super) index: Version,
}

impl LongList {
    /// Makes the view, and finds the list's index in it.
    pub(super) async fn open(
        call: &mut Call,
        datacenter: Datacenter,
        access: Access,
        list: List,
    ) -> Result<Self, Problem> {
        let mut opened = Self { datacenter, access, list, view: PinId(random::value()), index: 0 };
        let mut next = Some(String::new());
        while let Some(from) = next {
            match opened.read(call, Part::Index(opened.view, from), 0).await?.answer {
                Answer::Page(page) => (opened.index, next) = (opened.index.max(page.index), page.next),
                other => return Err(answers::problem(&other)),
            }
        }
        Ok(opened)
    }

    /// Returns the body; `None` if the list has become empty. It reads the first page, so that an immediate
    /// failure has its own status.
    pub(super) async fn into_body(self, mut call: Call) -> Result<Option<Body>, Problem> {
        let permit = Call::acquire_permit(&call.gateway.streams, "streams of lists", MAX_STREAMS)?;
        let (first, next) = self.items(&mut call, String::new()).await?;
        if first.is_empty() {
            return Ok(None);
        }
        let rest =
            stream::try_unfold((self, call, next, permit), |(list, mut call, next, permit)| async move {
                let Some(from) = next else { return Ok::<_, Error>(None) };
                let page = list.items(&mut call, from).await;
                let (items, next) = page.map_err(|problem| Error::Unavailable(problem.detail.into()))?;
                let pieces =
                    if items.is_empty() { Vec::new() } else { vec![Ok(Bytes::from(",")), Ok(items)] };
                Ok(Some((stream::iter(pieces), (list, call, next, permit))))
            });
        let pieces = stream::iter([Ok("[".into()), Ok(first)]).chain(rest.try_flatten());
        Ok(Some(Body::download(pieces.chain(stream::iter([Ok("]".into())])).boxed())))
    }

    /// Returns the JSON of a page without its brackets, and the key at which the next page begins.
    async fn items(&self, call: &mut Call, from: String) -> Result<(Bytes, Option<String>), Problem> {
        access::renew(&call.gateway, &mut call.caller)?;
        if self.datacenter.visible(&call.caller)? != self.access.visible {
            return Err(Problem::new(Kind::Unavailable, "the token's permissions have changed; ask again"));
        }
        self.read(call, Part::Items(self.view, from), PAGE_ROOM_BYTES).await?.render(render).await
    }

    /// Each page has the whole time of a request.
    async fn read(&self, call: &mut Call, part: Part, room: u64) -> Result<Answered, Problem> {
        call.deadline = Instant::now() + call.timeout;
        room::read(call, &self.datacenter, &self.access, &Question::List(self.list.clone(), part), room).await
    }
}

fn render(answer: &Answer, memory: &mut Reservation) -> Result<(Bytes, Option<String>), Problem> {
    let Answer::Page(page) = answer else { return Err(answers::problem(answer)) };
    let (array, memory) = match page.entries.is_empty() {
        true => Text::of_read(memory).into_json_bytes(&page.names)?,
        false => Text::of_read(memory).into_json_bytes(&Array(&page.entries, answers::entry))?,
    };
    Ok((memory::attach(array.slice(1..array.len() - 1), memory), page.next.clone()))
}
