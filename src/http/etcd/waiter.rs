//! A call that lasts as long as its client wants: a stream, or the wait for a lock.

use std::time::Duration;

use quoring_core::auth::DataRight;
use tokio::time::sleep;

use super::{call::Call, outbox::Outbox, status::Status};
use crate::http::{
    routing::waiting::{Interruption, Waiting},
    wait_limits::{self, WaitKind},
};

/// The interval at which a silent call looks whether its token has expired.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Counts a call among the waiters. The future returns the status with which the call has to end.
pub(super) fn enter<'c>(
    call: &'c Call<'c>,
    right: DataRight,
    outbox: &mut Outbox<'_>,
) -> Result<impl Future<Output = Status> + use<'c>, Status> {
    outbox.permit = Some(call.share.streams.take(1)?);
    let signals = &call.client.signals;
    let signals = if outbox.sink.is_json() { signals.clone() } else { signals.of_stream(None) };
    let mut waiting = Waiting::enter(call.gateway, &call.caller, signals, WaitKind::Stream)?;
    call.authorize(right)?;
    outbox.sink.begin_wait(call.method.is_stream())?;
    Ok(async move {
        loop {
            let interruption = tokio::select! {
                interruption = waiting.interrupted() => interruption,
                () = sleep(TOKEN_CHECK_INTERVAL), if call.caller.token().is_some() => Interruption::NewMap,
                () = call.gateway.cut_off() => return Status::UNAVAILABLE.because("this node is cut off"),
            };
            return match interruption {
                Interruption::NewMap => match call.authorize(right) {
                    Ok(_) => continue,
                    Err(status) => status,
                },
                Interruption::Stopping => Status::UNAVAILABLE.because("this node is stopping"),
                Interruption::Displaced => wait_limits::displaced().into(),
                Interruption::Gone => Status::GONE,
            };
        }
    })
}
