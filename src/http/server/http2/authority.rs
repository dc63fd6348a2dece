//! Lets gRPC calls pass whose `:authority` is no host. gRPC's own form `ipv4:A,B,C` sends the whole list
//! there, and h2 would reset each call.
//!
//! The first head of a connection decides. If it is such a call, all heads are decoded and encoded again,
//! because a head may refer to the fields of earlier ones. That connection reaches no route, and no call is
//! checked for its host. The bytes of every other connection pass unchanged.

use std::{future::poll_fn, io};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _};
use h2::{
    Codec,
    frame::{Frame, Headers},
};
use hyper::{HeaderMap, Method, header::CONTENT_TYPE, http::uri::Authority};
use tokio::io::{Join, join};

use super::guard::Copied;
use crate::http::limits::MAX_HTTP2_HEAD_BYTES;

pub(super) fn is_grpc(method: &Method, headers: &HeaderMap) -> bool {
    let suffix = headers.get(CONTENT_TYPE).and_then(|it| it.as_bytes().strip_prefix(b"application/grpc"));
    method == Method::POST && matches!(suffix, Some(b"" | b"+proto" | [b';', ..]))
}

type Recoder = Codec<Join<Copied, Vec<u8>>, Bytes>;

#[derive(Default)]
pub(super) struct Mender {
    codec: Option<Box<Recoder>>,
    /// `None` before the first head.
    is_needed: Option<bool>,
    /// The frames of a head that is not whole yet. The decoder bounds their number.
    held: Vec<u8>,
}

impl Mender {
    /// Returns whether it has to see the next frame.
    pub(super) fn wants(&self, begins_head: bool) -> bool {
        self.is_needed != Some(false) && (begins_head || !self.held.is_empty())
    }

    /// Takes a frame, and writes the head once that is whole.
    pub(super) fn take(&mut self, frame: &[u8], to: &mut BytesMut) -> io::Result<()> {
        let codec = self.codec.get_or_insert_with(|| {
            let mut codec = Box::new(Codec::new(join(Copied::default(), Vec::new())));
            codec.set_max_recv_header_list_size(MAX_HTTP2_HEAD_BYTES);
            codec
        });
        self.held.extend_from_slice(frame);
        codec.get_mut().reader_mut().0.extend_from_slice(frame);
        let head = match codec.next().now_or_never() {
            None => return Ok(()),
            Some(Some(Ok(Frame::Headers(head)))) if !head.is_over_size() => Some(mend(head)),
            Some(_) => None,
        };
        let held = std::mem::take(&mut self.held);
        if !*self.is_needed.get_or_insert(matches!(head, Some((_, true)))) {
            to.extend_from_slice(&held);
            self.codec = None;
            return Ok(());
        }
        codec.buffer(head.ok_or(io::ErrorKind::InvalidData)?.0.into()).map_err(io::Error::other)?;
        poll_fn(|cx| codec.flush(cx)).now_or_never().transpose()?;
        to.extend_from_slice(&std::mem::take(codec.get_mut().writer_mut()));
        Ok(())
    }
}

/// Returns a head that h2 accepts, and whether it differs.
fn mend(head: Headers) -> (Headers, bool) {
    let (stream, is_last) = (head.stream_id(), head.is_end_stream());
    let (mut pseudo, fields) = head.into_parts();
    let is_call = pseudo.method.as_ref().is_some_and(|method| is_grpc(method, &fields));
    let is_odd = pseudo.authority.take_if(|text| is_call && text.parse::<Authority>().is_err()).is_some();
    let mut head = Headers::new(stream, pseudo, fields);
    if is_last {
        head.set_end_stream();
    }
    (head, is_odd)
}
